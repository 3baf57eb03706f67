//! Compares replies of the standard types by downcasting. Other types cannot be compared, because a reply need not
//! implement `PartialEq` or `Serialize`.

use std::any::Any;

/// Returns whether the replies are equal, or `None` if their type is unknown. Lists are left out, because only the
/// author of a machine knows whether their order has a meaning.
pub(super) fn compare(first: &dyn Any, second: &dyn Any) -> Option<bool> {
    macro_rules! any_of {
        ($($value:ty),*) => { None$(.or_else(|| compare_wrapped::<$value>(first, second)))* };
    }
    any_of!((), bool, String, u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize)
}

fn compare_wrapped<T: PartialEq + 'static>(first: &dyn Any, second: &dyn Any) -> Option<bool> {
    compare_as::<T>(first, second)
        .or_else(|| compare_as::<Option<T>>(first, second))
        .or_else(|| compare_as::<Result<T, ()>>(first, second))
        .or_else(|| compare_as::<Result<T, String>>(first, second))
        .or_else(|| compare_as::<Result<T, &'static str>>(first, second))
}

fn compare_as<T: PartialEq + 'static>(first: &dyn Any, second: &dyn Any) -> Option<bool> {
    Some(first.downcast_ref::<T>()? == second.downcast_ref::<T>()?)
}
