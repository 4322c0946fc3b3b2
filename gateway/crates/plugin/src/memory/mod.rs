//! The one budget for the memory of all plugins: instances, state, keys and lookup tables.
//!
//! ```text
//! plugins.total_memory_bytes
//! ├─ the overdraft    for the one call that needs more than is free
//! ├─ three quarters   tables, the shares of uses, and state that has grown
//! └─ one quarter      always left for state that grows, and for instances without a share
//! ```
//!
//! - **Each use has a share** (`reservation`): some state, and its instance if that is large or holds state. A new use
//!   whose share does not fit is refused. A small instance needs none, because it restarts in about a millisecond.
//! - **State cannot be discarded**, so it gives way by not growing (`state_account`).
//! - **Instances use all memory that nothing else does** (`instance_charge`). When that runs out, idle instances are
//!   dropped, on any thread, in the order of `eviction`.
//! - **A call never fails for lack of memory that others hold.** It takes the overdraft, or waits for it. The call that
//!   has the overdraft never waits, so calls cannot block each other for good.
//! - **The threads of quick uses never wait.** There, the call is *postponed*: it ends, and is repeated on a thread for
//!   slow uses. A call that cannot be repeated displaces idle instances instead, even those within their shares.
//!
//! Compiled code does not count. It is mapped from files, so the kernel can drop its pages and read them again.
//!
//! A message takes no lock here, unless it makes an instance grow or crosses a step of its state. The lock of a cache
//! of instances comes before the budget's.

mod books;
pub(crate) mod budget;
pub(crate) mod eviction;
pub(crate) mod instance_charge;
mod ledger;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod reservation;
pub(crate) mod state_account;
#[cfg(test)]
mod tests;
