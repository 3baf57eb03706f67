//! A client of etcd's JSON gateway, on one connection of HTTP/1.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::grpc::TOKEN;
use crate::tls::{self, Socket};

pub struct Gateway {
    socket: BufReader<Box<dyn Socket>>,
    headers: String,
}

impl Gateway {
    pub async fn connect(endpoint: &str) -> anyhow::Result<Gateway> {
        let mut headers = format!("Host: {endpoint}\r\n");
        if let Some(token) = &*TOKEN {
            headers += &format!("Authorization: {}\r\n", token.to_str()?);
        }
        Ok(Gateway { socket: BufReader::new(tls::connect(endpoint, "http/1.1").await?), headers })
    }

    /// Returns the text of a successful response.
    pub async fn post(&mut self, path: &str, request: &Value) -> anyhow::Result<String> {
        let request = request.to_string();
        let head =
            format!("POST /v3/{path} HTTP/1.1\r\n{}Content-Length: {}\r\n\r\n", self.headers, request.len());
        self.socket.write_all((head + &request).as_bytes()).await?;
        self.socket.flush().await?;
        let status = self.line().await?;
        let mut body = String::new();
        if let Some(length) = self.fields().await? {
            (&mut self.socket).take(length).read_to_string(&mut body).await?;
        } else {
            while let length @ 1.. = u64::from_str_radix(&self.line().await?, 16)? {
                (&mut self.socket).take(length).read_to_string(&mut body).await?;
                self.line().await?;
            }
            self.fields().await?;
        }
        anyhow::ensure!(status.contains(" 200 "), "{status}: {body}");
        Ok(body)
    }

    /// Reads headers or trailers. Returns the length of the body, if they name it.
    async fn fields(&mut self) -> anyhow::Result<Option<u64>> {
        let mut length = None;
        while let Some((name, value)) = self.line().await?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.trim().parse()?);
            }
        }
        Ok(length)
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        anyhow::ensure!(self.socket.read_line(&mut line).await? > 0, "the connection was closed");
        line.truncate(line.trim_end().len());
        Ok(line)
    }
}
