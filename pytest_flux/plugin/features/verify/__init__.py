"""``--flux-verify``: let a real Flux judge the job requests that tests made of embedded brokers.

What a job got during a test depends on the other jobs, the clock and the faults, none of which a real Flux can
repeat. So each request is put to two idle instances of the same site, one embedded and one real, and their answers
are compared. Both get the same requests in the same order, so they must even choose the same cores.

``submissions`` reads the requests, ``site`` describes where they were made, ``judge`` is an idle instance,
``verifier`` collects the answers, and ``verdict`` compares them. ``time_limits`` and ``plugins`` cover what an idle
instance lacks.
"""
