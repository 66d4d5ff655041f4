"""`make test-long`: runs every check of a release on one source tree, and resumes after an interruption."""
