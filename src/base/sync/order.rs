//! Lock order validation, as in Linux's lockdep: it learns which locks are taken under which, and panics at the first cycle.
//!
//! Mutexes around the same type form a class. The graph of classes belongs to the process, because it describes the code and not
//! a node. So two paths that could deadlock are found even if they never run together.

use std::collections::BTreeSet;

/// The size of a thread's cache of checked edges. A collision costs only a visit to the graph.
const CACHED_EDGES: usize = 1_021;

/// The second class of each pair has been locked under the first. There is no cycle.
static EDGES: parking_lot::Mutex<BTreeSet<(Class, Class)>> = parking_lot::Mutex::new(BTreeSet::new());

type Class = &'static str;

/// One mutex.
#[derive(Clone, Copy)]
pub(super) struct Lock {
    pub(super) class: Class,
    pub(super) address: usize,
}

/// One thread's cache of the graph, by the addresses of the class names.
pub(super) struct Order(Box<[[usize; 2]; CACHED_EDGES]>);

impl Default for Order {
    fn default() -> Self {
        Self(Box::new([[0; 2]; _]))
    }
}

impl Order {
    /// Panics unless a thread that holds `outer` may wait for `inner`.
    #[inline]
    pub(super) fn check(&mut self, outer: Lock, inner: Lock) {
        if std::ptr::eq(outer.class, inner.class) || outer.class == inner.class {
            assert!(
                outer.address < inner.address,
                "lock order: {} is not locked in ascending order",
                inner.class
            );
            return;
        }
        let edge = [outer.class.as_ptr().addr(), inner.class.as_ptr().addr()];
        let cached = &mut self.0[(edge[0].rotate_left(20) ^ edge[1]) % CACHED_EDGES];
        if *cached != edge {
            add_edge(outer.class, inner.class);
            *cached = edge;
        }
    }
}

#[cold]
fn add_edge(outer: Class, inner: Class) {
    let mut edges = EDGES.lock();
    if !edges.contains(&(outer, inner)) {
        if let Some(back) = path(&edges, inner, outer) {
            panic!("lock order: {outer} -> {back}");
        }
        edges.insert((outer, inner));
    }
}

fn path(edges: &BTreeSet<(Class, Class)>, from: Class, to: Class) -> Option<String> {
    if from == to {
        return Some(to.into());
    }
    let mut onward = edges.range((from, "")..).take_while(|(outer, _)| *outer == from);
    onward.find_map(|(_, next)| path(edges, next, to)).map(|rest| format!("{from} -> {rest}"))
}
