//! What a node knows about the database through which it finds its cluster.

#![cfg_attr(not(feature = "store"), allow(dead_code, reason = "no database exists"))]

use std::sync::Arc;

use parking_lot::Mutex;

use crate::address::Address;
use crate::lease::claims::Claims;

/// Present in the slots of each node that finds its cluster through a database.
pub(crate) struct DirectoryStatus {
    /// The ID of the database.
    pub(crate) id: u128,
    pub(super) leases: Arc<dyn Claims>,
    /// The members that are renewing their rows, as of the latest answer.
    members: Mutex<Vec<Address>>,
}

impl DirectoryStatus {
    pub(crate) fn new(id: u128, leases: Arc<dyn Claims>) -> Self {
        Self { id, leases, members: Mutex::default() }
    }

    pub(crate) fn record_members(&self, members: Vec<Address>) {
        *self.members.lock() = members;
    }

    pub(super) fn members(&self) -> Vec<Address> {
        self.members.lock().clone()
    }
}

debug_by!(DirectoryStatus, |status| id: status.id);
