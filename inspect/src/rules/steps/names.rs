//! The names of buffers and transforms.

use crate::buffer::Buffer;
use crate::rules::rule::Transform;

/// Returns the buffer that a keyword chooses for the following steps.
pub(super) fn sticky(keyword: &str) -> Option<Buffer> {
    Some(match keyword {
        "dns.query" | "dns_query" => Buffer::DnsQuery,
        "tls.sni" | "tls_sni" => Buffer::TlsSni,
        "quic.sni" => Buffer::QuicSni,
        "quic.version" => Buffer::QuicVersion,
        "ja3.hash" | "ja3_hash" => Buffer::Ja3Hash,
        "ja3.string" | "ja3_string" => Buffer::Ja3String,
        "ja3s.hash" => Buffer::Ja3sHash,
        "ja3s.string" => Buffer::Ja3sString,
        "ja4.hash" | "ja4_hash" => Buffer::Ja4Hash,
        "http.method" => Buffer::HttpMethod,
        "http.uri" => Buffer::HttpUri,
        "http.uri.raw" => Buffer::HttpUriRaw,
        "http.protocol" | "http_protocol" => Buffer::HttpProtocol,
        "http.request_line" | "http_request_line" => Buffer::HttpRequestLine,
        "http.response_line" | "http_response_line" => Buffer::HttpResponseLine,
        "http.stat_code" => Buffer::HttpStatCode,
        "http.stat_msg" => Buffer::HttpStatMsg,
        "http.start" | "http_start" => Buffer::HttpStart,
        "http.header" => Buffer::HttpHeader,
        "http.header.raw" => Buffer::HttpHeaderRaw,
        "http.header_names" | "http_header_names" => Buffer::HttpHeaderNames,
        "http.request_header" => Buffer::HttpRequestHeader,
        "http.response_header" => Buffer::HttpResponseHeader,
        "http.host" => Buffer::HttpHost,
        "http.host.raw" => Buffer::HttpHostRaw,
        "http.user_agent" => Buffer::HttpUserAgent,
        "http.cookie" => Buffer::HttpCookie,
        "http.referer" | "http_referer" => Buffer::HttpReferer,
        "http.accept" | "http_accept" => Buffer::HttpAccept,
        "http.accept_enc" | "http_accept_enc" => Buffer::HttpAcceptEnc,
        "http.accept_lang" | "http_accept_lang" => Buffer::HttpAcceptLang,
        "http.connection" | "http_connection" => Buffer::HttpConnection,
        "http.content_type" | "http_content_type" => Buffer::HttpContentType,
        "http.content_len" | "http_content_len" => Buffer::HttpContentLen,
        "http.location" => Buffer::HttpLocation,
        "http.server" => Buffer::HttpServer,
        "http.request_body" => Buffer::HttpRequestBody,
        "http.response_body" => Buffer::HttpResponseBody,
        "file.data" | "file_data" => Buffer::FileData,
        _ => return None,
    })
}

/// Returns the buffer to which a keyword moves the previous content.
pub(super) fn modifier(keyword: &str) -> Option<Buffer> {
    Some(match keyword {
        "http_method" => Buffer::HttpMethod,
        "http_uri" => Buffer::HttpUri,
        "http_raw_uri" => Buffer::HttpUriRaw,
        "http_stat_code" => Buffer::HttpStatCode,
        "http_stat_msg" => Buffer::HttpStatMsg,
        "http_header" => Buffer::HttpHeader,
        "http_raw_header" => Buffer::HttpHeaderRaw,
        "http_host" => Buffer::HttpHost,
        "http_raw_host" => Buffer::HttpHostRaw,
        "http_user_agent" => Buffer::HttpUserAgent,
        "http_cookie" => Buffer::HttpCookie,
        "http_client_body" => Buffer::HttpRequestBody,
        "http_server_body" => Buffer::HttpResponseBody,
        _ => return None,
    })
}

/// Returns the buffer that a flag of `pcre` chooses.
pub(super) fn flagged(flag: char) -> Option<Buffer> {
    Some(match flag {
        'M' => Buffer::HttpMethod,
        'U' => Buffer::HttpUri,
        'I' => Buffer::HttpUriRaw,
        'S' => Buffer::HttpStatCode,
        'Y' => Buffer::HttpStatMsg,
        'H' => Buffer::HttpHeader,
        'D' => Buffer::HttpHeaderRaw,
        'W' => Buffer::HttpHost,
        'Z' => Buffer::HttpHostRaw,
        'V' => Buffer::HttpUserAgent,
        'C' => Buffer::HttpCookie,
        'P' => Buffer::HttpRequestBody,
        'Q' => Buffer::HttpResponseBody,
        _ => return None,
    })
}

pub(super) fn transform(keyword: &str) -> Option<Transform> {
    Some(match keyword {
        "dotprefix" => Transform::DotPrefix,
        "to_lowercase" => Transform::Lowercase,
        "to_uppercase" => Transform::Uppercase,
        "header_lowercase" => Transform::HeaderLowercase,
        "strip_whitespace" => Transform::StripWhitespace,
        "compress_whitespace" => Transform::CompressWhitespace,
        "to_md5" => Transform::Md5,
        "to_sha256" => Transform::Sha256,
        "url_decode" => Transform::UrlDecode,
        _ => return None,
    })
}
