//! The steps of a flow as an enum, so that a missing step does not compile.

/// An enum that lists a flow's steps in order. Declare one with [`steps!`](crate::steps).
pub trait Steps: Copy + Send + Sync + 'static {
    /// Returns all steps in order.
    fn all() -> &'static [Self];

    /// Returns the name under which checkpoints store this step.
    fn name(self) -> &'static str;

    /// Returns this step's position in [`Steps::all`].
    fn index(self) -> usize;

    /// Returns the next step, or `None` if this is the last one.
    fn following(self) -> Option<Self> {
        Self::all().get(self.index() + 1).copied()
    }

    /// Returns the step with the given name, if there is one.
    fn named(name: &str) -> Option<Self> {
        Self::all().iter().copied().find(|step| step.name() == name)
    }
}

/// Declares the steps of a flow.
///
/// ```
/// use botmesh::{bot::Steps, steps};
/// steps! { enum At { Item, Quantity, Address = "where" } }
/// assert_eq!(At::Address.name(), "where");
/// assert!(At::Item.following() == Some(At::Quantity));
/// ```
///
/// Checkpoints store each step by name. To rename a variant without breaking stored conversations,
/// keep its old name with `= "OldName"`.
#[macro_export]
macro_rules! steps {
    ($(#[$meta:meta])* $vis:vis enum $name:ident {
        $($(#[$step_meta:meta])* $step:ident $(= $text:literal)?),+ $(,)?
    }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $vis enum $name { $($(#[$step_meta])* $step),+ }

        impl $crate::bot::Steps for $name {
            fn all() -> &'static [Self] {
                &[$(Self::$step),+]
            }

            fn name(self) -> &'static str {
                match self { $(Self::$step => $crate::steps!(@name $step $($text)?)),+ }
            }

            fn index(self) -> usize {
                self as usize
            }
        }
    };
    (@name $step:ident $text:literal) => { $text };
    (@name $step:ident) => { stringify!($step) };
}

/// The transition that a step returns. Created by [`Convo::next`], [`Convo::goto`],
/// [`Convo::switch`] and [`Convo::end`].
///
/// [`Convo::next`]: crate::Convo::next
/// [`Convo::goto`]: crate::Convo::goto
/// [`Convo::switch`]: crate::Convo::switch
/// [`Convo::end`]: crate::Convo::end
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next<K>(pub(crate) Transition<K>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition<K> {
    Following,
    Goto(K),
    /// To this step, and back here from it.
    Correct(K),
    /// Another conversation; which one, the [`Core`] keeps.
    Switch,
    End,
}

impl<K> Next<K> {
    pub(crate) fn following() -> Self {
        Self(Transition::Following)
    }
    pub(crate) fn goto(step: K) -> Self {
        Self(Transition::Goto(step))
    }
    pub(crate) fn correct(step: K) -> Self {
        Self(Transition::Correct(step))
    }
    pub(crate) fn switch() -> Self {
        Self(Transition::Switch)
    }
    pub(crate) fn end() -> Self {
        Self(Transition::End)
    }
}
