//! Keeps a client's servers in step with its [`ServerList`].

use super::Client;
use crate::servers::ServerList;

impl Client {
    /// Creates a client like [`Self::new`] that follows the list's host names. After a timeout, and every 30 s, it resolves them
    /// again on another thread. With failover, the waiting request then moves to the new addresses.
    #[must_use]
    pub fn from_list(list: ServerList) -> Self {
        let mut client = Self::of_addresses(list.addresses().to_vec());
        client.sockets.list = list.has_names().then_some(list);
        client
    }

    /// Whether [`Self::servers`] can change, because the client has a list with host names.
    #[must_use]
    pub fn follows_names(&self) -> bool {
        self.sockets.list.is_some()
    }

    pub(crate) fn list(&self) -> Option<&ServerList> {
        self.sockets.list.as_ref()
    }

    /// Takes over the list of the client's pipeline if that has found new addresses.
    pub(crate) fn adopt_list(&mut self, list: Option<&ServerList>) {
        if let Some(list) = list.filter(|list| list.addresses() != self.servers) {
            self.sockets.list = Some(list.clone());
            self.update_servers();
        }
    }

    /// Applies the result of a finished lookup.
    pub(crate) fn update_servers(&mut self) {
        let Some(list) = &mut self.sockets.list else { return };
        list.poll();
        if list.addresses() != self.servers {
            (self.servers, self.pipeline) = (list.addresses().to_vec(), None);
        }
    }
}
