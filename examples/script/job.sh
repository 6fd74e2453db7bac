#!/bin/bash
# job.sh
#flux: --nodes=2
#flux: --queue=pbatch
#flux: --time-limit=3h

module load rocm
cd /p/scratch || exit 1
rm -f result.dat

flux run -N2 -n8 --gpus-per-task=1 ./solver input.dat
cp result.dat "$HOME"
