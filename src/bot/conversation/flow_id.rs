//! Names of flows, the bounds of their state, and the request to begin one.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The trait bound for state that the bot stores. It is implemented for every thread-safe type that
/// implements `Serialize` and `Deserialize`.
///
/// A flow's state is serialized at the start of each step, so that another replica can resume it.
pub trait State: Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<S: Serialize + DeserializeOwned + Send + Sync + 'static> State for S {}

/// The name of a flow, together with the type of its state.
///
/// Declare it as a `const`. Entering the flow with the wrong state type is then a compile error.
pub struct FlowId<S> {
    pub(crate) name: &'static str,
    state: PhantomData<fn(S)>,
}

impl<S> FlowId<S> {
    /// Creates an id with the given name, which must be unique within the bot.
    pub const fn new(name: &'static str) -> Self {
        Self { name, state: PhantomData }
    }

    /// Returns the flow's name.
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl<S> Clone for FlowId<S> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<S> Copy for FlowId<S> {}

impl<S> fmt::Debug for FlowId<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FlowId").field(&self.name).finish()
    }
}

/// A conversation a handler asked for; it begins when the handler returned `Ok`.
pub(crate) struct Entering {
    pub(crate) flow: &'static str,
    pub(crate) state: Box<dyn Any + Send + Sync>,
}
