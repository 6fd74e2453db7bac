"""Bootstrap: from process start to a known rank, peers, directories and configuration."""
