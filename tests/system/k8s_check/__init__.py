"""`make k8s-check`: tests the Helm chart against a real control plane, with pods run as local processes.

See "What k8s-check covers" in docs/internals/system-tests.md.
"""
