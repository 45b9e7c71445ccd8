//! The one thread that commits checkpoints.
//!
//! sled takes up to 160 MiB for a batch, and frees them during the next one. The allocator keeps freed memory for the thread that
//! has allocated it, so in tokio's pool each thread would come to hold that much.

use std::sync::{OnceLock, mpsc};
use std::thread;

use crate::task;

type Job = Box<dyn FnOnce() + Send>;

/// Starts with its first job, and ends when this is dropped.
#[derive(Debug, Default)]
pub(super) struct CommitThread(OnceLock<mpsc::Sender<Job>>);

impl CommitThread {
    pub(super) async fn run<T: Send + 'static>(&self, commit: impl FnOnce() -> T + Send + 'static) -> T {
        let (jobs, (done, result)) = (self.0.get_or_init(start).clone(), mpsc::channel());
        // The runtime waits for its own threads when it shuts down, and so for this job.
        let waited = task::spawn_blocking(move || {
            if let Err(mpsc::SendError(job)) = jobs.send(Box::new(move || drop(done.send(commit())))) {
                job();
            }
            result.recv().ok()
        });
        waited.await.ok().flatten().expect("a commit never panics")
    }
}

fn start() -> mpsc::Sender<Job> {
    let (jobs, queue) = mpsc::channel::<Job>();
    // If there is no thread to be had, the queue is closed, and jobs run in the pool.
    let _ = thread::Builder::new().name("checkpoint".to_owned()).spawn(move || queue.into_iter().for_each(|job| job()));
    jobs
}
