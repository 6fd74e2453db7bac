"""Read the output of Slurm's ``sacct --parsable2``: find the columns, align the rows, convert them to jobs."""
