"""Small tools that every layer uses: tasks, time slices, watched files, extensions and start failures."""
