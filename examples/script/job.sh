#!/bin/bash
# job.sh
#flux: --nodes=2
#flux: --queue=pbatch
#flux: --time-limit=3h

module load rocm
cd "$HOME" || exit 1

flux run -N2 -n8 --gpus-per-task=1 ./solver input.dat
echo finished
