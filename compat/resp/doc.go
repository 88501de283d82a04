// Package resp reads the commands of Valkey clients and writes replies to them, in RESP2 and RESP3.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// A Reader parses commands without copying: the arguments alias its buffer and are valid until the next call. It allocates for bytes that
// have arrived, never for a length that a client announces. A Buffer collects replies.
//
// Protocol errors use Valkey's texts. Unlike Valkey, this package rejects a bulk string that does not end in CR LF.
package resp
