# Commands that take a line or two each.
r flux lptest 5 2
r flux lptest x
r flux lptest 5 x
r flux jobtap list
r flux jobtap list -a
r flux jobtap remove foo
r flux jobtap query foo
r flux jobtap query .history
id=$(flux submit --urgency=hold true)
r flux post-job-event $id foo a=1 b.c=x
r flux post-job-event $id foo a
r flux post-job-event $id foo
r flux post-job-event f1 foo
r flux post-job-event zz foo
r flux job eventlog $id
flux cancel $id 2>/dev/null
flux job wait-event $id clean >/dev/null
r flux post-job-event $id foo
r flux run -- echo -- hi
r flux run -- sh -c 'exit 3' -- x
r flux submit -- -- true >/dev/null
id=$(flux submit echo hi); flux job wait-event $id clean >/dev/null
r flux job attach --show-status $id | tr '\r' '\n' | sed 's/  */ /g; s/ [0-9:]*$//'
r flux jobs -no '{name}' $id
r flux jobs -no '{name!F}' $id
r flux jobs -no '+:{name!d}' $id
r flux pgrep --max-entries=1 -ano '{name}' .
r flux alloc -n x true
r flux job wait-event -t 0 $(flux submit sleep 0.2) clean
flux job list -a | grep '"echo"' | tail -1 | r flux jobs -no '{name}' --from-stdin
echo zz | r flux jobs --from-stdin
r flux jobs --user=+$(id -u) -no '{name}'
r flux jobs --user=+x -no '{name}'
r flux cancel --user=+$(id -u) --all
r flux job killall --user=+0
flux kvs put empty=
r flux kvs get empty
r flux kvs get --stream empty
r flux kvs unlink empty
for form in emoji; do
    for id in 0 1 1023 16777216 1234567890123 6731191091817472 18446744073709551615; do
        r flux job id --to=$form $id
        r flux job id $(flux job id --to=$form $id)
    done
done
r flux fsck | sed 's,from .*,,'
flux kvs put garbage=1; flux kvs unlink garbage; flux kvs sync
r flux gc | sed 's/[0-9][0-9]*/N/g'
flux kvs eventlog append a.log x
(flux kvs eventlog wait-event -q a.log y; flux kvs eventlog append a.log z) &
(sleep 0.1; flux kvs eventlog append a.log y) &
r flux kvs eventlog wait-event -q -t 0 a.log z
wait
flux kvs unlink -R a
r flux jobs -aq '' -no '{name}'
r flux jobs -aq , -no '{name}'
r flux jobs -ai '' --name=sleep --count=1 -no '{name}'
r flux jobs --since '' -no '{name}'
r flux jobs --stats-only -q ''
r flux resource status -i '' -s avail -no '{nnodes}'
r flux resource list -i '' -s all -no '{nnodes}'
r flux resource list -q ''
r flux queue list -q ''
r flux run -t '' true
r flux run -t 0x10 true
r flux run -t s true
r flux submit --dry-run -n '' -c '' true >/dev/null
id=$(flux submit --urgency=hold true)
for value in NaN '{"a":NaN}' 12345678901234567890123 '"\ud800"' 1e5; do r flux job memo $id "a=$value"; done
# The job manager responds to a memo before it has committed the event.
flux cancel $id
flux job wait-event -q $id clean
flux job eventlog $id | grep memo
r flux hostlist a -1
r flux hostlist -1.5 '-x y'
r flux hostlist -n -0 'a[1-3]'
r flux hostlist -n -0-1 'a[1-3]'
r flux hostlist -eS a10 a2 a02 a010 a1 a01 a001 b a a0 a00
r flux hostlist -S a1 a01 a001 a2 a02 a10 a010
TZ=Asia/Kolkata flux resource eventlog -T iso | head -1 | sed 's/.*[0-9][0-9]\([-+][^ ]*\) .*/\1/'
TZ=Asia/Kolkata flux job eventlog -T iso $id | head -1 | sed 's/.*[0-9][0-9]\([-+][^ ]*\) .*/\1/'
