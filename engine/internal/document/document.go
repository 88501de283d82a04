package document

import (
	"encoding/binary"
	"slices"
	"strings"
	"unicode/utf8"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/lazysort"
	"tercet.dev/tercet/internal/limits"
)

// Tables holds the replicated configuration (tokens, subscriptions and so on) as named key-value tables, and saves it in checkpoints.
type Tables struct {
	Store *store.Store
	// documents holds the replicated configuration values by table and key.
	documents        map[string]map[string]*Document
	removedDocuments []documentName
	// seals is documents[seal.Table], and nil without seals.
	seals map[string]*Document
	// keyEvents is the parsed setting of keyspace notifications.
	keyEvents keyevent.Flags
}

// Document is one replicated value in a table. Like all mutable state, it lives in memory and is saved by checkpoints.
type Document struct {
	value    []byte
	revision uint64
	dirty    bool
}

// documentName identifies a replicated configuration value by table and key.
type documentName struct{ table, key string }

// Size returns the size of a document's value, or 0.
func (dt *Tables) Size(table, key string) int {
	if d := dt.documents[table][key]; d != nil {
		return len(d.value)
	}
	return 0
}

func validName(name string, limit int) bool {
	return len(name) > 0 && len(name) <= limit && utf8.ValidString(name) && !strings.ContainsRune(name, 0)
}

func (dt *Tables) bytesMax(table string) int {
	if table == seal.RoutesTable && dt.Store.Level >= feature.Level5 {
		return limits.RouteBytesMax
	}
	return limits.DocumentBytesMax
}

// Apply applies a Document command, which writes or deletes one replicated configuration value, optionally on a condition.
func (dt *Tables) Apply(c *proto.Document, res *proto.Result) {
	dt.write(c, res)
	if res.Code == errs.OK && c.Table == seal.RoutesTable {
		table := groupsOf(c.Key)
		for _, group := range order.SortedKeys(dt.documents[table]) {
			dt.remove(table, group)
		}
	}
}

func (dt *Tables) write(c *proto.Document, res *proto.Result) {
	switch {
	case c.Delete && (c.IfAbsent || len(c.Value) > 0):
		res.Code = errs.BadRequest
		return
	case !validName(c.Table, limits.DocumentTableBytesMax) || !validName(c.Key, limits.DocumentKeyBytesMax):
		res.Code = errs.InvalidName
		return
	case len(c.Value) > dt.bytesMax(c.Table):
		res.Code = errs.MessageTooLarge
		return
	}
	t := dt.documents[c.Table]
	d := t[c.Key]
	switch {
	case d == nil && c.Delete:
		res.Code = errs.NotFound
		return
	case d == nil && c.IfRevision != 0, d != nil && (c.IfAbsent || c.IfRevision != 0 && c.IfRevision != d.revision):
		res.Code = errs.Conflict
		return
	case d == nil && len(t) >= limits.DocumentsPerTableMax, t == nil && dt.tablesFull():
		res.Code = errs.Overloaded
		return
	}
	if c.Delete {
		dt.remove(c.Table, c.Key)
	} else {
		// Copy the value, so that it does not keep the whole log entry in memory.
		dt.put(c.Table, c.Key, &Document{value: append([]byte{}, c.Value...), revision: dt.Store.Index, dirty: true})
		res.Revision = dt.Store.Index
	}
	dt.Store.DirtyBytes.Add(int64(len(c.Key) + len(c.Value) + 64))
	if dt.Store.Effects != nil && !slices.Contains(dt.Store.Effects.Documents, c.Table) {
		dt.Store.Effects.Documents = append(dt.Store.Effects.Documents, c.Table)
	}
}

// CheckSwap returns errs.OK if the document exists at that revision and value may replace it.
func (dt *Tables) CheckSwap(table, key []byte, revision uint64, value []byte) errs.Code {
	if len(value) > limits.DocumentBytesMax {
		return errs.MessageTooLarge
	}
	if d := dt.documents[string(table)][string(key)]; d == nil || d.revision != revision || !utf8.Valid(table) {
		return errs.Conflict
	}
	return errs.OK
}

// Swap replaces a document that CheckSwap has accepted, without notifying the table's watchers.
func (dt *Tables) Swap(table, key, value []byte) {
	dt.documents[string(table)][string(key)] = &Document{value: slices.Clone(value), revision: dt.Store.Index, dirty: true}
	dt.Store.DirtyBytes.Add(int64(len(key) + len(value) + 64))
}

func (d *Document) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion, 0)
	b = binary.AppendUvarint(b, d.revision)
	return append(b, d.value...)
}

// Parse decodes the stored row of a replicated configuration value.
func Parse(row []byte) (*Document, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowDocument, v)
	}
	r.UpTo(0)
	d := &Document{revision: r.Uvarint()}
	if r.Failed || len(r.Rest) > limits.RouteBytesMax {
		return nil, proto.ErrMalformed
	}
	d.value = slices.Clone(r.Rest)
	return d, nil
}

// Reset removes all replicated configuration values from memory.
func (dt *Tables) Reset() {
	dt.documents, dt.removedDocuments, dt.seals = make(map[string]map[string]*Document), nil, nil
	dt.keyEvents = 0
}

// Load reads the replicated configuration values of the last checkpoint.
func (dt *Tables) Load(scan store.ScanFunc) error { return scan(store.RowDocument, dt.loadDocument) }

// Save writes the configuration values that changed since the last checkpoint, and deletes the removed ones.
func (dt *Tables) Save(w *store.CheckpointWriter) {
	for _, n := range dt.removedDocuments {
		_ = w.Batch.Delete(w.Keys.DocumentKey(n.table, n.key), nil) // deletions come first, because the name may have been reused
	}
	dt.removedDocuments = nil
	for _, table := range order.SortedKeys(dt.documents) {
		t := dt.documents[table]
		for _, key := range order.SortedKeys(t) {
			if d := t[key]; d.dirty {
				d.dirty = false
				_ = w.Batch.Set(w.Keys.DocumentKey(table, key), d.appendRow(nil), nil)
			}
		}
	}
}

// loadDocument adds the configuration value in a stored row to its in-memory table.
func (dt *Tables) loadDocument(rowKey, row []byte) error {
	table, key, _ := strings.Cut(string(rowKey[min(3, len(rowKey)):]), "\x00")
	if table == "" || key == "" {
		return proto.ErrMalformed
	}
	d, err := Parse(row)
	if err == nil {
		dt.put(table, key, d)
	}
	return err
}

func (dt *Tables) put(table, key string, d *Document) {
	if dt.documents[table] == nil {
		dt.documents[table] = make(map[string]*Document)
		dt.seals = dt.documents[seal.Table]
	}
	dt.documents[table][key] = d
	dt.cacheKeyEvents(table, key, d.value)
}

func (dt *Tables) remove(table, key string) {
	dt.removedDocuments = append(dt.removedDocuments, documentName{table, key})
	dt.cacheKeyEvents(table, key, nil)
	delete(dt.documents[table], key)
	if len(dt.documents[table]) == 0 {
		delete(dt.documents, table)
	}
}

// AppendHash appends the canonical form of the configuration tables for the state hash.
func (dt *Tables) AppendHash(b []byte) []byte {
	return dt.DrainHash(b, func(b []byte) []byte { return b })
}

// DrainHash is AppendHash with a function that may empty the buffer after each document.
func (dt *Tables) DrainHash(b []byte, drain func([]byte) []byte) []byte {
	for _, table := range order.SortedKeys(dt.documents) {
		t := dt.documents[table]
		for _, key := range order.SortedKeys(t) {
			b = codec.AppendBytes(b, table)
			b = codec.AppendBytes(b, key)
			b = drain(codec.AppendBytes(b, t[key].appendRow(nil)))
		}
	}
	return append(b, 0)
}

// List returns the configuration value with that key in a table. If key is empty, it returns up to limit values whose keys sort above
// after and whose revisions are above since, in key order.
func (dt *Tables) List(table, key, after string, since uint64, limit int) (list []proto.StoredDocument, more bool) {
	if table == seal.GroupsTable && key != "" {
		list, _ = dt.List(seal.RoutesTable, key, "", 0, 1)
		groups, more := dt.List(groupsOf(key), "", "", since, limits.GroupsPerTopicMax)
		return append(list, groups...), more
	}
	t := dt.documents[table]
	if t == nil || key != "" && t[key] == nil {
		return nil, false
	}
	keys := []string{key}
	if key == "" {
		keys = keys[:0]
		for key, d := range t {
			if d.revision > since && key > after {
				keys = append(keys, key)
			}
		}
	}
	size := 0
	for key := range lazysort.Ascending(keys, strings.Compare) {
		d := t[key]
		size += len(key) + len(d.value)
		if len(list) == limit || size > proto.AnswerBytes && len(list) > 0 {
			return list, true
		}
		list = append(list, proto.StoredDocument{Table: table, Key: key, Value: d.value, Revision: d.revision})
	}
	return list, false
}
