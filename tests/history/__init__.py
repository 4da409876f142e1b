"""Client workloads and history checkers, shared by the simulator and the tests with real processes."""
