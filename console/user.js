// One user: their streams, what lately happened to them, and whether a message was sent to them.
