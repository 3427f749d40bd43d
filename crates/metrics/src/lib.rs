//! Counters, histograms and the Prometheus text format.
