//! Replaces the addresses of the machines in a placement. `admin::readdress` has the procedure.

use std::collections::BTreeMap;
use std::fmt;

use jraft_core::members::Endpoint;
use serde::{Deserialize, Serialize};

use super::state::{Assignment, Origin, Placement};
use crate::error::{Result, ensure, list};

/// Maps the old address of each machine to its new one. No two machines share an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressMapping(BTreeMap<Endpoint, Endpoint>);

impl AddressMapping {
    /// Validates pairs of an old and a new address.
    pub(crate) fn new(pairs: &[(Endpoint, Endpoint)]) -> Result<Self> {
        let mut mapping = BTreeMap::<Endpoint, Endpoint>::new();
        for (old, new) in pairs {
            check_machine_address(new)?;
            ensure!(!mapping.contains_key(old), InvalidInput, "the mapping lists {old} twice");
            ensure!(
                !mapping.values().any(|other| other.is_same_address(new)),
                InvalidInput,
                "the mapping gives {new} to two machines"
            );
            mapping.insert(old.clone(), new.clone());
        }
        Ok(Self(mapping))
    }

    /// Returns whether the mapping lists `address`, and does not change it.
    pub(crate) fn keeps(&self, address: &Endpoint) -> bool {
        self.0.get(address) == Some(address)
    }

    /// Returns the address that replaces `old`, or `old` if it is not listed.
    pub(crate) fn new_address<'a>(&'a self, old: &'a Endpoint) -> &'a Endpoint {
        self.0.get(old).unwrap_or(old)
    }

    /// Returns a number with which machines compare their mappings.
    pub(crate) fn checksum(&self) -> u32 {
        crc32fast::hash(self.to_string().as_bytes())
    }

    /// Returns the mapping with the old addresses spelled as in `placement`.
    fn spelled_as_in(&self, placement: &Placement) -> Result<Self> {
        let respell = |(old, new): (&Endpoint, &Endpoint)| {
            let listed = placement.spelling_of(old);
            (listed.clone(), if old == new { listed } else { new.clone() })
        };
        Self::new(&self.0.iter().map(respell).collect::<Vec<_>>())
    }

    fn reversed(&self) -> Self {
        Self(self.0.iter().map(|(old, new)| (new.clone(), old.clone())).collect())
    }

    fn unlisted<'a>(&self, placement: &'a Placement) -> Vec<&'a Endpoint> {
        placement.machines.keys().filter(|address| !self.0.contains_key(*address)).collect()
    }

    /// Replaces the addresses in `placement`, and `own`.
    fn apply(&self, placement: &mut Placement, own: &mut Endpoint) {
        let replace = |address: &Endpoint| self.new_address(address).clone();
        *own = replace(own);
        for (address, machine) in std::mem::take(&mut placement.machines) {
            placement.machines.insert(replace(&address), machine);
        }
        for Assignment { replicas, joining, leaving, origin, .. } in &mut placement.shards {
            for addresses in [replicas, joining, leaving] {
                *addresses = addresses.iter().map(replace).collect();
            }
            if let Some(Origin::Forced { voters, .. }) = origin {
                *voters = voters.iter().map(replace).collect();
            }
        }
    }
}

impl fmt::Display for AddressMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self.0.iter().map(|(old, new)| format!("{old}={new}")).collect();
        f.write_str(&pairs.join(","))
    }
}

/// Fails unless other machines could connect to `address`.
pub(crate) fn check_machine_address(address: &Endpoint) -> Result<()> {
    address.clone().validate_port()?;
    let has_host = |host| Endpoint::new(host, address.port()).is_same_address(address);
    let is_wildcard = ["", "0.0.0.0", "[::]"].into_iter().any(has_host);
    ensure!(
        !is_wildcard,
        InvalidInput,
        "other machines cannot connect to {address}: use it only to listen"
    );
    Ok(())
}

impl Placement {
    /// Returns the address of the machine that an operator means by `typed`, or else `typed`.
    pub(crate) fn spelling_of(&self, typed: &Endpoint) -> Endpoint {
        typed.spelled_as_in(self.machines.keys())
    }

    /// Applies [`Self::spelling_of`] to each address.
    pub(crate) fn spellings_of(&self, typed: &[Endpoint]) -> Vec<Endpoint> {
        typed.iter().map(|address| self.spelling_of(address)).collect()
    }

    /// Starts or corrects an address change in the placement of the machine at `own`. Returns the
    /// new address and the new placement of that machine.
    pub(crate) fn readdressed(
        &self,
        mut own: Endpoint,
        mapping: AddressMapping,
    ) -> Result<(Endpoint, Self)> {
        let mut placement = self.clone();
        if let Some(earlier) = &self.pending_mapping {
            // Undoing the earlier mapping makes the command repeatable, even for a swap.
            earlier.reversed().apply(&mut placement, &mut own);
        } else if self.has_completed(&mapping) {
            return Ok((own, placement));
        } else {
            placement.version.generation += 1;
            placement.placement_group = Assignment::default();
        }

        let mut mapping = mapping.spelled_as_in(&placement)?;
        let unlisted = mapping.unlisted(&placement);
        ensure!(
            unlisted.is_empty(),
            InvalidInput,
            "the mapping lacks {}. List every machine as OLD=NEW, and as OLD=OLD if it keeps its \
             address or no longer exists",
            list(unlisted)
        );
        // Further entries are no error, because this copy may predate the newest machines.
        mapping.0.retain(|old, _| placement.machines.contains_key(old));
        mapping.apply(&mut placement, &mut own);
        placement.pending_mapping = Some(mapping);
        placement.validate()?;
        Ok((own, placement))
    }

    /// Returns whether the machines have the new addresses of `mapping`, and not the old ones.
    fn has_completed(&self, mapping: &AddressMapping) -> bool {
        mapping.reversed().unlisted(self).is_empty() && !mapping.unlisted(self).is_empty()
    }
}
