"""A scheduler that makes the same decisions as Fluxion, for ``scheduler="fluxion"``.

It reproduces what a tool can observe: the order in which jobs start, their nodes, cores and GPUs, their expiration
and annotations, and the reasons for rejections. It has no resource graph; a cluster is a flat list of nodes.
``tests/embedded/broker/fluxion/workloads.py`` compares it with an installed Fluxion on random workloads.

* ``options`` and ``graph_options``: Fluxion's configuration tables and module arguments;
* ``scheduler``: the job manager's requests;
* ``queues``: the queues and their policies, Fluxion's module qmanager;
* ``planner``: where and when a job can run, Fluxion's module resource;
* ``matcher`` and ``ranking``: the choice among the free resources;
* ``timeline``: which resources are in use when;
* ``node_index``: sets of nodes as bit masks, which keep the cost of a job independent of the size of the site;
* ``formats``: jobspecs and R;
* ``modules``: the state of the loaded modules;
* ``services``: statistics and parameters for clients.
"""
