package credentials

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"sync"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// A savedTable is a table with its file. One that has always been empty has none.
type savedTable struct {
	*access.Table
	path string

	mu      sync.Mutex
	saved   access.Rules
	damaged bool
}

// A file has fileMagic, the index, each credential's name, value and revision, and a CRC-32 of all that.
const fileMagic = "tercet credentials 1\n"

func (t *savedTable) restore() error {
	rules, err := readRules(t.path)
	if err != nil {
		t.damaged = !errors.Is(err, fs.ErrNotExist)
		return err
	}
	t.saved = rules
	t.Restore(rules)
	return nil
}

// save makes the rules in force durable.
func (t *savedTable) save() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	rules, _ := t.Rules()
	if !t.damaged && rules.Index >= t.saved.Index && rules.Credentials.Equal(t.saved.Credentials) {
		return nil
	}
	if err := writeRules(t.path, rules); err != nil {
		return err
	}
	t.saved, t.damaged = rules, false
	return nil
}

func readRules(path string) (rules access.Rules, _ error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return rules, err
	}
	end := len(raw) - crc32.Size
	if end < len(fileMagic) || !bytes.HasPrefix(raw, []byte(fileMagic)) || crc32.ChecksumIEEE(raw[:end]) != binary.BigEndian.Uint32(raw[end:]) {
		return rules, errors.New("the file is damaged")
	}
	r := codec.Reader{Rest: raw[len(fileMagic):end]}
	rules = access.Rules{Index: r.Uvarint(), Credentials: access.Credentials{}}
	for len(r.Rest) > 0 && !r.Failed {
		name := r.Text()
		rules.Credentials[name] = access.Credential{Value: r.Bytes(), Revision: r.Uvarint()}
	}
	return rules, r.Err()
}

func writeRules(path string, rules access.Rules) error {
	raw := binary.AppendUvarint([]byte(fileMagic), rules.Index)
	for name, c := range rules.Credentials {
		raw = binary.AppendUvarint(codec.AppendBytes(codec.AppendBytes(raw, name), c.Value), c.Revision)
	}
	return smallfile.Write(disk.OS(), path, binary.BigEndian.AppendUint32(raw, crc32.ChecksumIEEE(raw)))
}
