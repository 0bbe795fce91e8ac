"""The console: pages for a browser under /console of the Admin API's listener. It is imported when opened."""
