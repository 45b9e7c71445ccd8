//! These types were released with the standard locks, which made them unwind-safe. `parking_lot`'s locks don't. A panic
//! leaves the data under those locks usable.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::auth::TokenVerifier;
use crate::broker::{FlushTimer, Subscription};
use crate::http::{RateLimiter, StreamLimit};
use crate::rpc::LastContact;

macro_rules! unwind_safe {
    ($($type:ty),*) => {
        $(
            impl UnwindSafe for $type {}
            impl RefUnwindSafe for $type {}
        )*
    };
}

unwind_safe!(FlushTimer, LastContact, RateLimiter, StreamLimit, Subscription, TokenVerifier);
