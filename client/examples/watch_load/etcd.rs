//! Puts and watches by etcd's gRPC.

use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};

use crate::grpc::{self, Failure, Field, HEADER_BYTES, field_bytes, field_number, push_field};
use crate::{System, Watcher};

pub(crate) struct Etcd(SendRequest<Bytes>);

impl System for Etcd {
    type Watcher = Watch;

    async fn leader(endpoints: &[SocketAddr]) -> Result<SocketAddr, Failure> {
        grpc::leader(endpoints).await
    }

    async fn connect(endpoint: SocketAddr) -> Result<Self, Failure> {
        grpc::open(endpoint).await.map(Etcd)
    }

    async fn set(&mut self, key: &str, value: &[u8]) -> Result<(), Failure> {
        // PutRequest: 1 key, 2 value.
        let mut put = BytesMut::with_capacity(key.len() + value.len() + 8);
        push_field(&mut put, 1, key.as_bytes());
        push_field(&mut put, 2, value);
        grpc::call(&self.0, "/etcdserverpb.KV/Put", &put).await.map(drop)
    }

    async fn watch(at: SocketAddr, prefixes: &[String]) -> Result<Vec<Watch>, Failure> {
        let mut watches = Vec::new();
        for prefix in prefixes {
            watches.push(Watch::create(at, prefix.as_bytes()).await?);
        }
        Ok(watches)
    }
}

/// A stream with one watch.
pub(crate) struct Watch {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl Watch {
    async fn create(at: SocketAddr, prefix: &[u8]) -> Result<Watch, Failure> {
        // WatchRequest: 1 create_request { 1 key, 2 range_end }. No key here has the byte 255.
        let (mut create, mut request) = (BytesMut::new(), BytesMut::new());
        push_field(&mut create, 1, prefix);
        push_field(&mut create, 2, &[prefix, &[u8::MAX]].concat());
        push_field(&mut request, 1, &create);
        let handle = grpc::open(at).await?;
        let (response, _requests) =
            grpc::begin(&handle, "/etcdserverpb.Watch/Watch", &request, false).await?;
        let responses = response.await?.into_body();
        let mut watch = Watch { _requests, responses, buffer: BytesMut::new() };
        // WatchResponse: 3 created, 4 canceled.
        let response = watch.response().await?;
        match (field_number(&response, 3), field_number(&response, 4)) {
            (Some(1), None) => Ok(watch),
            _ => Err("etcd has refused a watch".into()),
        }
    }

    async fn response(&mut self) -> Result<BytesMut, Failure> {
        loop {
            if let Some(([_, length @ ..], rest)) = self.buffer.split_first_chunk::<HEADER_BYTES>()
                && let length = u32::from_be_bytes(*length) as usize
                && length <= rest.len()
            {
                self.buffer.advance(HEADER_BYTES);
                return Ok(self.buffer.split_to(length));
            }
            let data = self.responses.data().await.ok_or("etcd has ended a watch")??;
            self.responses.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

impl Watcher for Watch {
    async fn values(
        &mut self,
        mut visit: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // WatchResponse: 4 canceled, 11 events { 2 kv { 5 value } }.
        for field in grpc::fields(&self.response().await?) {
            match field {
                (4, _) => return Err("etcd has canceled a watch".into()),
                (11, Field::Content(event)) => {
                    let value = field_bytes(event, 2).and_then(|item| field_bytes(item, 5));
                    visit(value.ok_or("an event has no value")?)?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
