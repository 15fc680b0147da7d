//! The loads that are measured through each interface.

use crate::calls::{Call, Command, Inputs, MANY, Query};

/// Callers that each wait for one call before they make the next.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) callers: usize,
    pub(crate) call: fn(&mut Inputs) -> Call,
}

#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) load: Load,
    /// Runs at the same time, and is not measured.
    pub(crate) beside: Option<Load>,
}

impl Case {
    const fn new(name: &'static str, callers: usize, call: fn(&mut Inputs) -> Call) -> Self {
        Self { name, load: Load { callers, call }, beside: None }
    }

    const fn beside(self, callers: usize, call: fn(&mut Inputs) -> Call) -> Self {
        Self { beside: Some(Load { callers, call }), ..self }
    }
}

pub(crate) const CASES: [Case; 13] = [
    Case::new("put-one", 1, put_one),
    Case::new("put-one", 256, put_one),
    Case::new("put-once", 256, |inputs| Call::ProposeOnce(inputs.put(1))),
    Case::new("put-many", 4, |inputs| Call::Propose(inputs.put(MANY))),
    Case::new("put-blob", 4, |inputs| Call::Propose(inputs.put_blob())),
    Case::new("take-many", 4, |inputs| Call::Propose(Command::Take(inputs.many_ids()))),
    Case::new("get-one", 1, get_one),
    Case::new("get-one", 256, get_one),
    Case::new("get-local", 256, |inputs| Call::ReadLocal(Query::Get(inputs.id()))),
    Case::new("get-many", 4, |inputs| Call::Read(Query::Range(inputs.many_ids()))),
    Case::new("search", 4, search),
    Case::new("put-beside-gets", 16, put_one).beside(64, get_one),
    Case::new("put-beside-searches", 1, put_one).beside(4, search),
];

fn put_one(inputs: &mut Inputs) -> Call {
    Call::Propose(inputs.put(1))
}

fn get_one(inputs: &mut Inputs) -> Call {
    Call::Read(Query::Get(inputs.id()))
}

fn search(_: &mut Inputs) -> Call {
    Call::Read(Query::Search)
}

/// Returns a load like `load`, whose calls do nothing.
pub(crate) fn empty_load(load: Load, is_write: bool) -> Load {
    let call: fn(&mut Inputs) -> Call = match is_write {
        true => |_| Call::Propose(Command::Put(Vec::new())),
        false => |_| Call::Read(Query::Range(0..0)),
    };
    Load { call, ..load }
}
