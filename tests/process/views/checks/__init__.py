"""One module for each view. Its function `compare` reads the view as a team, and compares it with that team's record."""
