//! The released types that hold a lock and are unwind-safe. Another kind of lock can take that away.

use std::panic::{RefUnwindSafe, UnwindSafe};

use repl::auth::TokenVerifier;
use repl::broker::{Broker, FlushTimer, Producer, Subscription};
use repl::http::{Hub, RateLimiter, StreamLimit};
use repl::node::Bootstrap;
use repl::rpc::LastContact;

implements! { Bootstrap: UnwindSafe + RefUnwindSafe }
implements! { Broker: UnwindSafe + RefUnwindSafe }
implements! { FlushTimer: UnwindSafe + RefUnwindSafe }
implements! { Hub: UnwindSafe + RefUnwindSafe }
implements! { LastContact: UnwindSafe + RefUnwindSafe }
implements! { Producer: UnwindSafe + RefUnwindSafe }
implements! { RateLimiter: UnwindSafe + RefUnwindSafe }
implements! { StreamLimit: UnwindSafe + RefUnwindSafe }
implements! { Subscription: UnwindSafe + RefUnwindSafe }
implements! { TokenVerifier: UnwindSafe + RefUnwindSafe }
