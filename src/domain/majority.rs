//! The size of a quorum.

/// The smallest majority of `voters` nodes.
pub(crate) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
