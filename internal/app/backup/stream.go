package backup

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"golang.org/x/time/rate"

	"tercet.dev/tercet/raft"
)

// A backup is transferred in one HTTP exchange, so it works through a load balancer and the node keeps nothing afterwards:
//
//	request   { SHA-256 | size u32 }*               the chunks that the destination has
//	response  manifest without chunks, one JSON line
//	          { SHA-256 | included u8 | content }*  every chunk of every file; content only if included is 1
//
// Numbers are little-endian. The sizes of files determine the number and sizes of chunks, so truncation is detected.

// knownMax is the number of chunks that a request may list, about 8 TiB of them. Further ones are transferred again.
const knownMax = 2 << 20

func encodeKnown(known map[chunk]bool) []byte {
	var b []byte
	listed := 0
	for c := range known {
		if listed++; listed > knownMax {
			break
		}
		b = binary.LittleEndian.AppendUint32(append(b, c.Sum[:]...), c.Size)
	}
	return b
}

func decodeKnown(body io.Reader) (map[chunk]bool, error) {
	r := bufio.NewReader(body)
	known := make(map[chunk]bool)
	for range knownMax + 1 {
		var c chunk
		switch err := binary.Read(r, binary.LittleEndian, &c); {
		case errors.Is(err, io.EOF):
			return known, nil
		case err != nil:
			return nil, err
		}
		known[c] = true
	}
	return nil, fmt.Errorf("more than %d chunks", knownMax)
}

// chunkHeader precedes a chunk's content in the stream.
type chunkHeader struct {
	Sum      digest
	Included bool
}

// send writes the stream of a backup, reading its files no faster than the limiter allows.
func send(ctx context.Context, w io.Writer, m *Manifest, b *raft.Backup, known map[chunk]bool, limit *rate.Limiter) error {
	if err := json.NewEncoder(w).Encode(m); err != nil {
		return err
	}
	buf := make([]byte, chunkBytes)
	sendFile := func(f *File) error {
		r, err := b.Open(f.Name)
		if err != nil {
			return err
		}
		defer r.Close()
		for i := range f.chunkCount() {
			data := buf[:f.chunkSize(i)]
			if err := limit.WaitN(ctx, len(data)); err != nil {
				return err
			}
			if _, err := io.ReadFull(r, data); err != nil {
				return fmt.Errorf("reading %s: %w", f.Name, err)
			}
			c := chunk{sha256.Sum256(data), uint32(len(data))}
			if err := binary.Write(w, binary.LittleEndian, chunkHeader{c.Sum, !known[c]}); err != nil {
				return err
			}
			if !known[c] {
				if _, err := w.Write(data); err != nil {
					return err
				}
			}
		}
		return nil
	}
	for i := range m.Files {
		if err := sendFile(&m.Files[i]); err != nil {
			return err
		}
	}
	return nil
}

// readManifest reads the first line of the stream.
func readManifest(r *bufio.Reader) (*Manifest, error) {
	line, err := r.ReadBytes('\n')
	if err != nil {
		return nil, transferError(err)
	}
	m := new(Manifest)
	if err := json.Unmarshal(line, m); err != nil {
		return nil, fmt.Errorf("the server's response is not a backup: %w", err)
	}
	return m, m.checkFormat()
}

// readChunk reads the next chunk of the stream. data is nil if the content was not included.
func readChunk(r io.Reader, size uint32) (c chunk, data []byte, err error) {
	var h chunkHeader
	if err := binary.Read(r, binary.LittleEndian, &h); err != nil {
		return c, nil, transferError(err)
	}
	if c = (chunk{h.Sum, size}); !h.Included {
		return c, nil, nil
	}
	data = make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return c, nil, transferError(err)
	}
	if sha256.Sum256(data) != c.Sum {
		return c, nil, transferError(errors.New("checksum mismatch"))
	}
	return c, data, nil
}

func transferError(err error) error {
	return fmt.Errorf("the transfer from the node failed, so no backup was made; the next one reuses what was copied: %w", err)
}
