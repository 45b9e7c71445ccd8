//! Which systems a mode measures.

use std::str::FromStr;

use super::{Setup, System};

/// Stands for every system that a mode supports.
const ALL: &str = "all";

/// The systems that the command line names. A mode may support only some of them.
#[derive(Clone, Debug)]
pub(crate) struct Selection(pub(crate) Vec<System>);

/// The systems to measure in turn.
#[derive(Clone, Debug)]
pub(crate) struct SystemsUnderTest {
    pub(crate) systems: Vec<System>,
    pub(crate) setup: Setup,
}

impl Selection {
    pub(crate) const HELP: &str = "Systems to measure, or `all`; those not installed are skipped";

    /// The selected systems that support a mode, and can serve the clients of `setup`.
    pub(crate) fn under_test(&self, setup: Setup, is_supported: impl Fn(System) -> bool) -> SystemsUnderTest {
        let selected = System::ALL.into_iter().filter(|system| self.0.contains(system));
        let systems = selected.filter(|system| is_supported(*system) && system.serves(setup.clients)).collect();
        SystemsUnderTest { systems, setup }
    }
}

impl FromStr for Selection {
    type Err = String;

    fn from_str(names: &str) -> Result<Self, String> {
        let mut systems = Vec::new();
        for name in names.split(',') {
            match System::parse(name) {
                Some(system) => systems.push(system),
                None if name == ALL => systems.extend(System::ALL),
                None => return Err(format!("one of {ALL}, {}", System::ALL.map(System::name).join(", "))),
            }
        }
        Ok(Self(systems))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_benchmarked_system_is_parsed_from_its_name() {
        for system in System::ALL {
            assert_eq!(system.name().parse::<Selection>().unwrap().0, [system]);
            assert!(system.fans_out() || system.stores_messages(), "{system:?}");
        }
    }
}
