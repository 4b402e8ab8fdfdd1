//! The worker threads that serve connections alongside a node's main loop.
//!
//! A worker reads, decrypts and parses the requests of a connection. It gets the batch back with
//! the replies, through a [`ReturnQueue`], and encrypts and writes them. The loop therefore makes no
//! system calls for that client.
//!
//! Each handoff between threads adds a wakeup to a request's latency. The first few connections
//! therefore stay on the loop's thread, and a single client is as fast as it would be without
//! workers.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{AbortHandle, JoinSet};

use super::return_queue::ReturnQueue;
use crate::batch::Service;

/// The number of open connections that stay on the loop's thread.
const MAX_MAIN_THREAD_CONNECTIONS: usize = 4;

/// The worker threads of a port, which are shut down on drop.
pub(crate) struct Workers {
    runtime: Option<Runtime>,
    /// The service as the connections on the loop's thread call it.
    service: Arc<dyn Service>,
    /// The service as the other connections call it, with one return queue for each worker. New
    /// connections get these in turn.
    worker_services: VecDeque<Arc<dyn Service>>,
    /// Each connection on the loop's thread holds a clone.
    main_thread_connections: Arc<()>,
}

impl Workers {
    /// Starts `threads - 1` workers. If that fails, the loop's thread serves all connections.
    pub(crate) fn start(threads: usize, service: Arc<dyn Service>) -> Self {
        let start = || {
            let mut builder = Builder::new_multi_thread();
            let started = builder.worker_threads(threads - 1).thread_name("worker").enable_all();
            let warn = |error: &io::Error| tracing::warn!(%error, "could not start the worker threads, so one thread serves all clients");
            started.build().inspect_err(warn).ok()
        };
        let runtime = (threads > 1).then(start).flatten();
        let queues =
            runtime.iter().flat_map(|it| (1..threads).map(|_| ReturnQueue::start(it.handle())));
        let worker_services = queues.map(|queue| queue.serve(Arc::clone(&service))).collect();
        Workers { runtime, service, worker_services, main_thread_connections: Arc::default() }
    }

    /// Spawns the task of a connection on the loop's thread if that has a free slot, and otherwise
    /// on a worker. `serve` receives the socket and the service that the connection must call.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        tasks: &mut JoinSet<()>,
        socket: TcpStream,
        serve: impl FnOnce(TcpStream, Arc<dyn Service>) -> F + Send + 'static,
    ) -> AbortHandle {
        let is_full =
            Arc::strong_count(&self.main_thread_connections) > MAX_MAIN_THREAD_CONNECTIONS;
        let workers = self.runtime.as_ref().filter(|_| is_full).map(Runtime::handle);
        let (slot, socket, service) = match workers {
            None => (Some(Arc::clone(&self.main_thread_connections)), Ok(socket), &self.service),
            Some(workers) => {
                // Register the socket with the workers' runtime, by entering that runtime.
                let socket = socket.into_std();
                let _entered = workers.enter();
                self.worker_services.rotate_left(1);
                (None, socket.and_then(TcpStream::from_std), &self.worker_services[0])
            }
        };
        // Call `serve` here. Inside the task, the closure would take memory for as long as the
        // connection lasts.
        let serving = socket.map(|socket| serve(socket, Arc::clone(service)));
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
    use tokio::runtime::RuntimeFlavor;
    use tokio::sync::oneshot;

    use super::*;
    use crate::batch::Batch;

    struct NoService;

    impl Service for NoService {
        fn call(&self, _: Box<Batch>) {}
    }

    #[tokio::test]
    async fn first_connections_stay_on_the_loop_and_their_slots_are_reused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut workers = Workers::start(2, Arc::new(NoService));
        let mut tasks = JoinSet::new();
        let mut connect = async |tasks: &mut JoinSet<()>| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (tell, told) = oneshot::channel();
            workers.spawn(tasks, listener.accept().await.unwrap().0, async |socket, _| {
                tell.send(Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread)
                    .unwrap();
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
