//! The worker threads that serve connections alongside a node's main loop.
//!
//! A worker reads, decrypts and parses the requests of a connection. It gets the batch back with
//! the replies, and frames, encrypts and writes them, so the loop makes no system calls for that
//! client.
//!
//! Each handoff between threads adds a wakeup to a request's latency. The first few connections
//! therefore stay on the loop's thread, and a single client is as fast as it would be without
//! workers.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::task::{AbortHandle, JoinSet};

/// The number of open connections that stay on the loop's thread.
const MAX_MAIN_THREAD_CONNECTIONS: usize = 4;

/// Returns whether the calling task runs on a worker thread.
pub(super) fn is_worker() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
}

/// The worker threads of a port, which are shut down on drop.
pub(crate) struct Workers {
    runtime: Option<Runtime>,
    /// Each connection on the loop's thread holds a clone.
    main_thread_connections: Arc<()>,
}

impl Workers {
    /// Starts `threads - 1` workers. If that fails, the loop's thread serves all connections.
    pub(crate) fn start(threads: usize) -> Self {
        let start = || {
            let mut builder = Builder::new_multi_thread();
            let started = builder.worker_threads(threads - 1).thread_name("worker").enable_all();
            let warn = |error: &io::Error| tracing::warn!(%error, "could not start the worker threads, so one thread serves all clients");
            started.build().inspect_err(warn).ok()
        };
        Workers {
            runtime: (threads > 1).then(start).flatten(),
            main_thread_connections: Arc::default(),
        }
    }

    /// Spawns the task of a connection on the loop's thread if that has a free slot, and otherwise
    /// on a worker.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        tasks: &mut JoinSet<()>,
        socket: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> AbortHandle {
        let is_full =
            Arc::strong_count(&self.main_thread_connections) > MAX_MAIN_THREAD_CONNECTIONS;
        let workers = self.runtime.as_ref().filter(|_| is_full).map(Runtime::handle);
        let (slot, socket) = match workers {
            None => (Some(Arc::clone(&self.main_thread_connections)), Ok(socket)),
            Some(workers) => {
                // Register the socket with the workers' runtime, by entering that runtime.
                let socket = socket.into_std();
                let _entered = workers.enter();
                (None, socket.and_then(TcpStream::from_std))
            }
        };
        // Call `serve` here. Inside the task, the closure would take memory for as long as the
        // connection lasts.
        let serving = socket.map(serve);
        let task = async move {
            let _slot = slot;
            match serving {
                Ok(serving) => serving.await,
                Err(error) => tracing::warn!(%error, "a client connection was closed"),
            }
        };
        tasks.spawn_on(task, workers.unwrap_or(&Handle::current()))
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // The loop must not wait for other threads.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn first_connections_stay_on_the_loop_and_their_slots_are_reused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let workers = Workers::start(2);
        let mut tasks = JoinSet::new();
        let connect = async |tasks: &mut JoinSet<()>| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (tell, told) = oneshot::channel();
            workers.spawn(tasks, listener.accept().await.unwrap().0, async |socket| {
                tell.send(is_worker()).unwrap();
                socket.peek(&mut [0]).await.unwrap();
            });
            (told.await.unwrap(), client)
        };
        let mut clients = Vec::new();
        for number in 0..MAX_MAIN_THREAD_CONNECTIONS + 2 {
            clients.push(connect(&mut tasks).await);
            assert_eq!(clients[number].0, number >= MAX_MAIN_THREAD_CONNECTIONS);
        }
        for (leaves, next_is_on_worker) in [(MAX_MAIN_THREAD_CONNECTIONS, true), (0, false)] {
            clients.remove(leaves);
            tasks.join_next().await.unwrap().unwrap();
            clients.push(connect(&mut tasks).await);
            assert_eq!(clients.last().unwrap().0, next_is_on_worker);
        }
    }
}
