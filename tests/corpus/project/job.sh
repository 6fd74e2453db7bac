#!/bin/bash
#flux: --nodes=1 --queue=batch --time-limit=3h
#flux: --output=run.log -o output.mode=append

module load solver
cat >input.dat <<EOF
steps = 10
EOF
flux run -N1 --time-limit=150m solver input.dat
cp energy.txt saved.txt
seq 100
