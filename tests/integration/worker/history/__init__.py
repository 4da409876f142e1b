"""Random histories of real worker processes on three broker processes.

`plan` draws the handlers, jobs and faults of a seed. `application` is what the workers run. It writes down what
happens to it. `driver` carries the plan out, and `oracle` judges the record.
"""
