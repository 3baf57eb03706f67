//! The least that an ask over TCP costs with tokio.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::Adder;

const BYTES: usize = 16;

pub async fn serve(port: u16) {
    let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("the port is free");
    let (mut stream, _) = listener.accept().await.expect("the caller connects");
    stream.set_nodelay(true).expect("the socket is open");
    // With room to spare, tokio knows that the socket is empty, and saves a read.
    let mut buffer = [0; 2 * BYTES];
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        stream.write_all(&buffer[..length]).await.expect("the caller reads");
    }
}

pub async fn connect(port: u16) -> impl Adder {
    loop {
        if let Ok(stream) = TcpStream::connect(("127.0.0.1", port)).await {
            stream.set_nodelay(true).expect("the socket is open");
            return Mutex::new(stream);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl Adder for Mutex<TcpStream> {
    async fn add(&self, a: u64, b: u64) -> u64 {
        let mut stream = self.lock().await;
        stream.write_all(&u128::from(a + b).to_le_bytes()).await.expect("the server reads");
        let mut buffer = [0; 2 * BYTES];
        assert_eq!(stream.read(&mut buffer).await.expect("the server answers"), BYTES);
        u64::from_le_bytes(*buffer.first_chunk().expect("the buffer is longer"))
    }
}
