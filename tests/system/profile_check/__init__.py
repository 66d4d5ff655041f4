"""`make profile-check`: profiles a full, loaded node many times, and checks that it neither hangs nor grows."""
