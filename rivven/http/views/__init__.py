"""What the console, the Admin API and features all show: groups, their lag and jobs, and pages of lists."""
