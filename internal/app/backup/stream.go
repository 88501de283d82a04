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
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
)

// A backup is transferred in one HTTP exchange, so it works through a load balancer and the node keeps nothing afterwards:
//
//	request   { name | size u32 }*                  the chunks that the destination has
//	response  spaces, while the node checks its data
//	          streamHeader, one JSON line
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

// streamHeader is the manifest without chunks, or the reason why there is none.
type streamHeader struct {
	*Manifest
	// NameKey is set for an encrypted backup. It must not be stored at the destination.
	NameKey nameKey `json:"nameKey,omitempty"`
	Error   string  `json:"error,omitempty"`
	// Damaged is set if Error reports damage.
	Damaged bool `json:"damaged,omitempty"`
}

// keepAliveInterval is how often the node sends a space while it checks its data, so that proxies keep the connection open.
const keepAliveInterval = time.Second

// sender writes the stream of a backup.
type sender struct {
	w      io.Writer
	header streamHeader
	backup *raft.Backup
	known  map[chunk]bool
	pacer  *pacer
}

func (s *sender) send(ctx context.Context) error {
	if err := s.verify(ctx); err != nil {
		return err
	}
	if err := json.NewEncoder(s.w).Encode(s.header); err != nil {
		return err
	}
	buf := make([]byte, chunkBytes)
	for i := range s.header.Files {
		if err := s.sendFile(ctx, &s.header.Files[i], buf); err != nil {
			return err
		}
	}
	return nil
}

// verify checks the data's own checksums. It reports a failure to the client in place of the manifest.
func (s *sender) verify(ctx context.Context) error {
	var sent time.Time
	var interrupted error
	unpaced := 0
	err := s.backup.Verify(func(bytes int) error {
		if unpaced += bytes; unpaced < paceBytes {
			return nil
		}
		interrupted, unpaced = s.pacer.wait(ctx, unpaced), 0
		if interrupted == nil && time.Since(sent) >= keepAliveInterval {
			sent = time.Now()
			_, interrupted = io.WriteString(s.w, " ")
		}
		return interrupted
	})
	if err == nil || interrupted != nil {
		return err
	}
	problem := err.Error()
	corrupt, damaged := errors.AsType[*engine.CorruptError](err)
	if damaged {
		problem = corrupt.File + ": " + corrupt.Detail
	}
	text := fmt.Sprintf("node %s: %s; run tercet cluster scrub, or back up another node", s.header.Node, problem)
	return errors.Join(errors.New(text), json.NewEncoder(s.w).Encode(streamHeader{Error: text, Damaged: damaged}))
}

func (s *sender) sendFile(ctx context.Context, f *File, buf []byte) error {
	r, err := s.backup.Open(f.Name)
	if err != nil {
		return err
	}
	defer r.Close()
	for i := range f.chunkCount() {
		data := buf[:f.chunkSize(i)]
		for piece := range slices.Chunk(data, paceBytes) {
			if err := s.pacer.wait(ctx, len(piece)); err != nil {
				return err
			}
			if _, err := io.ReadFull(r, piece); err != nil {
				return fmt.Errorf("reading %s: %w", f.Name, err)
			}
		}
		sum := sha256.Sum256(data)
		known := s.known[chunk{s.header.NameKey.name(sum), uint32(len(data))}]
		if err := binary.Write(s.w, binary.LittleEndian, chunkHeader{sum, !known}); err != nil {
			return err
		}
		if !known {
			if _, err := s.w.Write(data); err != nil {
				return err
			}
		}
	}
	return nil
}

// readHeader reads the first line of the stream.
func readHeader(r *bufio.Reader) (h streamHeader, err error) {
	line, err := r.ReadBytes('\n')
	if err != nil {
		return h, transferError(err)
	}
	h.Manifest = new(Manifest)
	switch err := json.Unmarshal(line, &h); {
	case err != nil:
		return h, fmt.Errorf("the server's response is not a backup: %w", err)
	case h.Damaged:
		return h, fmt.Errorf("%w: %s", ErrNodeDamaged, h.Error)
	case h.Error != "":
		return h, fmt.Errorf("no backup was made, because the node could not check its data: %s", h.Error)
	}
	return h, h.checkFormat()
}

// readChunk reads the next chunk of the stream and returns its SHA-256. data is nil if the content was not included.
func readChunk(r io.Reader, size uint32) (sum digest, data []byte, err error) {
	var h chunkHeader
	if err := binary.Read(r, binary.LittleEndian, &h); err != nil {
		return sum, nil, transferError(err)
	}
	if !h.Included {
		return h.Sum, nil, nil
	}
	data = make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return sum, nil, transferError(err)
	}
	if sha256.Sum256(data) != h.Sum {
		return sum, nil, transferError(errors.New("checksum mismatch"))
	}
	return h.Sum, data, nil
}

func transferError(err error) error {
	return fmt.Errorf("the transfer from the node failed, so no backup was made; the next one reuses what was copied: %w", err)
}
