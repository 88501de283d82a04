package peer

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"tercet.dev/tercet/internal/limits"
)

// Kind is the type of a frame. Numbers below KindUser are reserved for this package.
type Kind uint8

// The kinds of this package.
const (
	kindHello  Kind = 1 // both directions, first frame
	kindRefuse Kind = 2 // both directions, last frame: the code and text of a *RefusedError
	kindPing   Kind = 3 // request; answered by pong without body
	kindPong   Kind = 4
	kindCancel Kind = 5 // cancels the request with this number

	// KindUser is the first kind available to users of the package.
	KindUser Kind = 16
)

// Frame flags.
const (
	flagReply = 1 << 0 // the frame is the response to the request with the same number
	flagError = 1 << 1 // with flagReply: the body is an encoded *RemoteError

	flagsKnown = flagReply | flagError
)

// headerSize is the length of a frame header:
//
//	0   length   u32  bytes of body that follow the header
//	4   kind     u8
//	5   flags    u8
//	6   shard    u16
//	8   request  u64  number of the request, unique on its connection while unanswered
//	16  crc      u32  CRC-32C over bytes 0..16 and the body
//
// All numbers are little-endian.
const headerSize = 20

// Limits on a frame's body. They are small until the peer has completed the handshake as a cluster member.
const (
	bodyMax      = limits.FrameBytesMax - headerSize
	helloMax     = 4 << 10
	introduceMax = 64 << 10
)

// BodyMax bounds the body of one frame.
const BodyMax = bodyMax

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// frame is one received frame. Its body is freshly allocated, and the receiver owns it.
type frame struct {
	kind    Kind
	flags   uint8
	shard   uint16
	request uint64
	body    []byte
}

// FrameError reports data that is not a valid frame. The connection is closed.
type FrameError struct {
	// Reason describes the defect.
	Reason string
}

// Error implements error.
func (e *FrameError) Error() string { return "bad frame: " + e.Reason }

// errTLS is the error of a plaintext node that receives a TLS record.
var errTLS = &FrameError{Reason: "the other node speaks TLS, and this one has neither --peer-token nor --peer-tls-cert"}

// isTLS reports whether the bytes begin like a TLS handshake or alert record.
func isTLS(h []byte) bool { return len(h) > 2 && (h[0] == 22 || h[0] == 21) && h[1] == 3 && h[2] < 5 }

// readFrame reads one frame with a body of at most limit bytes. It checks the length before allocating, and the checksum before
// returning the frame.
func readFrame(r *bufio.Reader, limit int) (frame, error) {
	// Use Peek, because a local array passed to an io.Reader would escape and cost one allocation per frame.
	h, err := r.Peek(headerSize)
	if err != nil {
		if isTLS(h) {
			return frame{}, errTLS
		}
		if err == io.EOF && len(h) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return frame{}, err
	}
	length := binary.LittleEndian.Uint32(h)
	f := frame{
		kind:    Kind(h[4]),
		flags:   h[5],
		shard:   binary.LittleEndian.Uint16(h[6:]),
		request: binary.LittleEndian.Uint64(h[8:]),
	}
	want := binary.LittleEndian.Uint32(h[16:])
	crc := crc32.Update(0, castagnoli, h[:16])
	if uint64(length) > uint64(limit) {
		if isTLS(h) {
			return frame{}, errTLS
		}
		return frame{}, &FrameError{Reason: fmt.Sprintf("length %d exceeds %d", length, limit)}
	}
	if f.flags&^flagsKnown != 0 {
		return frame{}, &FrameError{Reason: fmt.Sprintf("unknown flags %#x", f.flags)}
	}
	if f.kind == 0 {
		return frame{}, &FrameError{Reason: "kind 0"}
	}
	if _, err := r.Discard(headerSize); err != nil {
		return frame{}, err
	}
	if length > 0 {
		f.body = make([]byte, length)
		if _, err := io.ReadFull(r, f.body); err != nil {
			if err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return frame{}, err
		}
		crc = crc32.Update(crc, castagnoli, f.body)
	}
	if crc != want {
		return frame{}, &FrameError{Reason: "checksum mismatch"}
	}
	return f, nil
}

// inlineMax is the size up to which the first part of a body is copied into the header's buffer. A small copy is cheaper than an extra
// iovec.
const inlineMax = 1 << 10

// appendFrame appends a frame to queue as buffers for a vectored write, and returns its size. Except for a small first one, the parts
// of body are not copied, and must not be modified until the frame is written.
func appendFrame(queue [][]byte, kind Kind, flags uint8, shard uint16, request uint64, body [][]byte) ([][]byte, int, error) {
	length := 0
	for _, p := range body {
		length += len(p)
	}
	if length > bodyMax {
		return queue, 0, &FrameError{Reason: fmt.Sprintf("length %d exceeds %d", length, bodyMax)}
	}
	size := headerSize
	inline := len(body) > 0 && len(body[0]) <= inlineMax
	if inline {
		size += len(body[0])
	}
	h := make([]byte, headerSize, size)
	binary.LittleEndian.PutUint32(h, uint32(length))
	h[4] = byte(kind)
	h[5] = flags
	binary.LittleEndian.PutUint16(h[6:], shard)
	binary.LittleEndian.PutUint64(h[8:], request)
	crc := crc32.Update(0, castagnoli, h[:16])
	for _, p := range body {
		crc = crc32.Update(crc, castagnoli, p)
	}
	binary.LittleEndian.PutUint32(h[16:], crc)
	if inline {
		h = append(h, body[0]...)
		body = body[1:]
	}
	if queue == nil {
		queue = make([][]byte, 0, 1+len(body))
	}
	queue = append(queue, h)
	for _, p := range body {
		if len(p) > 0 {
			queue = append(queue, p)
		}
	}
	return queue, headerSize + length, nil
}
