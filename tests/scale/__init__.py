"""Large simulated clusters, judged by counts."""
