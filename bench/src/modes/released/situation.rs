//! The situations in which releases are compared. Each is a short run of another mode.

#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub(crate) name: &'static str,
    /// The mode and its arguments.
    pub(super) command: &'static str,
    /// Whether the servers get one core, and the load the others.
    pub(super) is_pinned: bool,
}

impl Situation {
    pub(crate) const ALL: [Self; 10] = [
        Self::unpinned("publish", "publish --systems repl-3 --publishers 64 --seconds 3"),
        Self::pinned("users", "users --users 1000 --rate 500 --transport h2 --tokens --seconds 3"),
        Self::pinned("fanout", "fanout --subscribers 1000 --seconds 3"),
        // The backend needs these seconds to open all of its connections before the kill.
        Self::pinned(
            "small-nodes",
            "crowd --scenario kill --cpu-limit 0.25 --tls-per-user rsa --users 4000 --rate 20 --group-rate 0.1 \
             --seconds 10 --settle 0 --leavers 0 --patience 60",
        ),
        Self::pinned("guests", "stress --scenarios guests"),
        Self::pinned("busy-topic", "stress --scenarios busy-topic"),
        Self::pinned("pause", "stress --scenarios pause"),
        Self::unpinned("lost-majority", "stress --scenarios lost-majority"),
        Self::unpinned("distance", "distance --seconds 3"),
        Self::unpinned(
            "volume",
            "volume --systems repl --megabytes 100 --deleted 50 --phases checkpoints,compaction,join \
             --seconds 2 --patience 90",
        ),
    ];

    const fn pinned(name: &'static str, command: &'static str) -> Self {
        Self { name, command, is_pinned: true }
    }

    const fn unpinned(name: &'static str, command: &'static str) -> Self {
        Self { name, command, is_pinned: false }
    }
}
