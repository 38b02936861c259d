//! The progress of work that is done in steps.

/// Whether a function that does a part of some work has to be called again.
#[must_use = "the work may be incomplete"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Work may be left.
    More,
    /// The work is complete.
    Done,
}

impl Step {
    #[inline]
    pub const fn more_if(has_more: bool) -> Self {
        if has_more { Self::More } else { Self::Done }
    }

    #[inline]
    pub const fn done_if(is_done: bool) -> Self {
        Self::more_if(!is_done)
    }

    #[inline]
    pub const fn is_more(self) -> bool {
        matches!(self, Self::More)
    }

    #[inline]
    pub const fn is_done(self) -> bool {
        matches!(self, Self::Done)
    }

    /// Takes a step of the work that follows this work, if this work is complete.
    #[inline]
    pub fn and_then(self, next: impl FnOnce() -> Self) -> Self {
        match self {
            Self::More => Self::More,
            Self::Done => next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_work_waits_for_earlier_work() {
        assert_eq!(Step::More.and_then(|| unreachable!("the earlier work is incomplete")), Step::More);
        assert_eq!(Step::Done.and_then(|| Step::More), Step::More);
        assert_eq!(Step::Done.and_then(|| Step::Done), Step::Done);
    }
}
