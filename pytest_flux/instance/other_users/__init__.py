"""Jobs of other users, which make a test's own jobs wait.

They are mock jobs that the instance owner submits in another user's name, so they pass through the site's validators,
limits and scheduler like any job, and Flux's own permission checks keep a guest away from them.
"""
