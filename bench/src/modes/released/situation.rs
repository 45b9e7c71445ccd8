//! The situations in which releases are compared. Each is a short run of another mode.

use std::fmt;

use crate::modes::stress::Scenario;

/// The drawn situations of seed 2 have the numbers 2001, 2002 and so on.
const DRAWS_PER_SEED: u64 = 1_000;

/// How long a drawn situation may take to become normal again. The users of a lost node leave after 22 s.
const DRAWN_PATIENCE_SECONDS: u32 = 24;

static FIXED: [Fixed; 11] = [
    Fixed::unpinned("publish", "publish --systems repl-3 --publishers 64 --seconds 3"),
    Fixed::pinned("users", "users --users 1000 --rate 500 --transport h2 --tokens --seconds 3"),
    Fixed::pinned("fanout", "fanout --subscribers 1000 --seconds 3"),
    // The backend needs these seconds to open all of its connections before the kill.
    Fixed::pinned(
        "small-nodes",
        "crowd --scenario kill --cpu-limit 0.25 --tls-per-user rsa --users 4000 --rate 20 --group-rate 0.1 \
             --seconds 10 --settle 0 --leavers 0 --patience 60",
    ),
    Fixed::pinned("guests", "stress --scenarios guests"),
    Fixed::pinned("busy-topic", "stress --scenarios busy-topic"),
    Fixed::pinned("pause", "stress --scenarios pause"),
    Fixed::unpinned("lost-majority", "stress --scenarios lost-majority"),
    Fixed::pinned("https-sessions", "stress --scenarios https-sessions"),
    Fixed::unpinned("distance", "distance --seconds 3"),
    Fixed::unpinned(
        "volume",
        "volume --systems repl --megabytes 100 --deleted 50 --phases checkpoints,compaction,join \
             --seconds 2 --patience 90",
    ),
];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Situation {
    Fixed(&'static Fixed),
    /// The scenario that `stress` draws with this number as its seed.
    Drawn(u64),
}

#[derive(Debug)]
pub(crate) struct Fixed {
    name: &'static str,
    /// The mode and its arguments.
    command: &'static str,
    is_pinned: bool,
}

impl Situation {
    pub(crate) const SEED_MAX: u64 = u64::MAX / DRAWS_PER_SEED - 1;

    pub(crate) fn fixed_names() -> Vec<&'static str> {
        FIXED.iter().map(|fixed| fixed.name).collect()
    }

    /// Parses the name of a fixed situation, or the number of a drawn one.
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        match FIXED.iter().find(|fixed| fixed.name == name) {
            Some(fixed) => Ok(Self::Fixed(fixed)),
            None => name
                .parse()
                .map(Self::Drawn)
                .map_err(|_| format!("the number of a drawn situation, or one of {}", Self::fixed_names().join(", "))),
        }
    }

    pub(super) fn draws(seed: u64) -> impl Iterator<Item = Self> {
        (1..DRAWS_PER_SEED).map(move |draw| Self::Drawn(seed * DRAWS_PER_SEED + draw))
    }

    /// The mode and its arguments.
    pub(super) fn command(self) -> String {
        match self {
            Self::Fixed(fixed) => fixed.command.to_owned(),
            Self::Drawn(number) => format!("stress --seed {number} --patience {DRAWN_PATIENCE_SECONDS}"),
        }
    }

    pub(super) fn description(self) -> String {
        match self {
            Self::Fixed(_) => self.command(),
            Self::Drawn(number) => Scenario::Drawn(number).description(),
        }
    }

    /// Whether the servers get one core, and the load the others.
    pub(super) fn is_pinned(self) -> bool {
        match self {
            Self::Fixed(fixed) => fixed.is_pinned,
            Self::Drawn(_) => true,
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(fixed) => f.write_str(fixed.name),
            Self::Drawn(number) => write!(f, "{number}"),
        }
    }
}

impl Fixed {
    const fn pinned(name: &'static str, command: &'static str) -> Self {
        Self { name, command, is_pinned: true }
    }

    const fn unpinned(name: &'static str, command: &'static str) -> Self {
        Self { name, command, is_pinned: false }
    }
}
