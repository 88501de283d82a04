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

	"tercet.dev/tercet/engine/integrity"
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
		listed++
		if listed > knownMax {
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
	w     io.Writer
	node  *raft.Node
	known map[chunk]bool
	pacer *pacer
	// nameKey is set for an encrypted backup.
	nameKey nameKey
}

func (s *sender) send(ctx context.Context) (err error) {
	created := time.Now()
	b, err := s.node.Backup(integrity.WithPace(ctx, s.checkPace(ctx)))
	if err != nil {
		return errors.Join(err, json.NewEncoder(s.w).Encode(streamHeader{Error: err.Error(), Damaged: errors.Is(err, raft.ErrDamaged)}))
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	status := s.node.Status()
	m := &Manifest{
		Format: formatPlain, Created: created.UTC().Truncate(time.Millisecond), Cluster: status.ClusterID, Node: status.ID, Version: status.Version,
		FeatureLevel: status.Level, Index: b.Index, Term: b.Term, Checked: true,
	}
	if s.nameKey != nil {
		m.Format = formatEncrypted
	}
	for _, f := range b.Files {
		m.Files = append(m.Files, File{Name: f.Name, Size: f.Size})
	}
	if err := json.NewEncoder(s.w).Encode(streamHeader{Manifest: m, NameKey: s.nameKey}); err != nil {
		return err
	}
	buf := make([]byte, chunkBytes)
	for i := range m.Files {
		if err := s.sendFile(ctx, b, &m.Files[i], buf); err != nil {
			return err
		}
	}
	return nil
}

// checkPace paces the node's check of its data, and keeps the connection alive meanwhile.
func (s *sender) checkPace(ctx context.Context) integrity.Pace {
	var sent time.Time
	unpaced := 0
	return func(bytes int) (err error) {
		unpaced += bytes
		if unpaced < paceBytes {
			return nil
		}
		err, unpaced = s.pacer.wait(ctx, unpaced), 0
		if err == nil && time.Since(sent) >= keepAliveInterval {
			sent = time.Now()
			_, err = io.WriteString(s.w, " ")
		}
		return err
	}
}

func (s *sender) sendFile(ctx context.Context, b *raft.Backup, f *File, buf []byte) error {
	r, err := b.Open(f.Name)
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
		known := s.known[chunk{s.nameKey.name(sum), uint32(len(data))}]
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
		return h, fmt.Errorf("%w: %s; run tercet cluster scrub --status, or back up another node", ErrNodeDamaged, h.Error)
	case h.Error != "":
		return h, fmt.Errorf("no backup was made: %s", h.Error)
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
