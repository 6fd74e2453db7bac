"""Restarts and recoveries: check saved state before a broker opens it, and protect what brokers save."""
