#!/bin/bash
#flux: --nodes=4
#flux: --time-limit=4h

flux run -N4 --time-limit=230m solver
status=$?

# 142 means that the time limit has killed the solver.
if [ "$status" -eq 142 ]; then
    flux --parent batch chain.sh
else
    exit "$status"
fi
