#!/bin/bash
# job.sh
#flux: --nodes=2
#flux: --queue=pbatch
#flux: --time-limit=3h

module load rocm
source /usr/workspace/team/env.sh
cd /p/scratch/team/run

flux run -N2 -n8 --gpus-per-task=1 ./solver input.dat
echo finished
