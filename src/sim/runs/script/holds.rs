//! Script commands that stop single threads, so that the following commands run in the middle of a handler.

use super::{Output, Script, time_of};
use crate::world::host::{Handler, Hold};

impl Script {
    /// `NODE request|frame|tick at N for TIME`.
    pub(super) fn hold(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'hold NODE request|frame|tick at N for TIME', with N from 1";
        Hold::check_build()?;
        let [node, handler, "at", point, "for", time] = rest.split(' ').collect::<Vec<_>>()[..] else {
            return Err(USAGE.into());
        };
        let handler = Handler::ALL.into_iter().find(|it| it.name() == handler).ok_or(USAGE)?;
        let hold = Hold { handler, point: point.parse().map_err(|_| USAGE)?, time: time_of(time)? };
        let node = self.node(node)?;
        self.world()?.hold(node, hold);
        Ok(Vec::new())
    }

    /// `NODE`: one line for each stopped handler.
    pub(super) fn list_held(&mut self, node: &str) -> Output {
        let node = self.node(node)?;
        let process = self.world()?.hosts[node].process.as_ref().ok_or("it is down")?;
        Ok(process.held().map(|handler| format!("stopped in a {}", handler.name())).collect())
    }
}
