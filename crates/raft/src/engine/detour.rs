//! A leader may be unreachable at its advertised address, and respond at a bootstrap address. A follower takes that
//! detour only for as long as the advertised address fails, because a bootstrap name can come to mean another node.

use super::{Raft, Role};
use crate::voters::Address;

impl Raft {
    /// The address to use in place of the leader's advertised one.
    pub(super) fn detour(&self) -> Option<&Address> {
        let (epoch, address) = self.detour.as_ref()?;
        let is_needed = matches!(&self.role, Role::Follower(follower) if follower.leader_failed);
        (is_needed && *epoch == self.epoch()).then_some(address)
    }

    /// Records the outcome of a fetch in the current epoch. Only the leader serves one.
    pub(super) fn track_detour(&mut self, from: &Address, is_served: bool) {
        if !is_served {
            if self.detour.as_ref().is_some_and(|(_, address)| address == from) {
                self.detour = None;
            }
            return;
        }

        match &mut self.role {
            Role::Follower(follower) if follower.leader == *from => {
                follower.leader_failed = false;
                self.detour = None;
            }
            _ => self.detour = Some((self.epoch(), from.clone())),
        }
    }
}
