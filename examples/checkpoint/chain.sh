#!/bin/bash
#flux: --nodes=4
#flux: --time-limit=4h

restart=()
[ -f state ] && restart=(--restart state)

flux run -N4 -n8 --signal=USR1@5m solver "${restart[@]}"
status=$?

if [ "$status" -eq 75 ]; then
    flux --parent batch --dependency="afterok:$(flux getattr jobid)" chain.sh
else
    exit "$status"
fi
