package console

import (
	"cmp"
	"fmt"
	"math"
	"strconv"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// Bounds on one page of a key's value.
const (
	rowsPerPage  = 50
	cellBytesMax = 2 << 10
	// entryFieldsMax bounds the fields that are shown of a stream entry.
	entryFieldsMax = 32
	// pageReadBytes is how many bytes are read for one page of a key's value. A page of large elements ends early at this size.
	pageReadBytes = 1 << 20
)

// cell is one table cell of a key's value: the first bytes of a string, and in Bytes the string's full size.
type cell = bodyResponse

func cellOf(b []byte) cell {
	return cell{Body: append([]byte{}, b[:min(len(b), cellBytesMax)]...), Bytes: int64(len(b))}
}

// valueRow is a list's index and element, a set's member, a member and its score, a field and its value, or a stream entry's ID
// followed by its fields and values.
type valueRow struct {
	Cells []cell `json:"cells"`
	// Omitted counts the fields of a stream entry that are not shown.
	Omitted int `json:"omitted,omitempty"`
}

// valueResponse is a key with a page of its value: Text for a string, otherwise Rows. Next is empty on the last page.
type valueResponse struct {
	key
	Text *cell      `json:"text"`
	Rows []valueRow `json:"rows"`
	Next string     `json:"next"`
}

type keyReader struct {
	node *raft.Node
	db   uint8
	name string
}

// call runs a read-only Valkey command on the key.
func (r keyReader) call(command string, args ...string) (kv.Value, error) {
	a, err := query.With(r.node.StaleQuery, query.Call{DB: r.db, Args: append([]string{command, r.name}, args...)})
	if err != nil {
		return kv.Null, err
	}
	reply, err := kv.Decode(a.Value)
	if err == nil && reply.Type == kv.TypeError {
		err = errs.New(errs.BadRequest, "%s", reply.Bytes)
	}
	return reply, err
}

// qualified returns the key's name with its database.
func (r keyReader) qualified() string { return kv.Qualify(int(r.db), r.name) }

var lengthCommands = map[proto.KeyType]string{
	proto.KeyString: "strlen", proto.KeyList: "llen", proto.KeySet: "scard", proto.KeySortedSet: "zcard", proto.KeyHash: "hlen",
}

// describe returns the key's row in a listing. The length is unknown if the key has just changed its type.
func (r keyReader) describe(info proto.KeyInfo, call *server.Call) key {
	k := key{Name: r.name, Path: escape(r.name), Type: info.Type.String(), Readable: call.Principal().Allows(server.Receive, r.name)}
	if info.TTL >= 0 {
		k.TTLSeconds = new(float64(info.TTL) / 1000)
	}
	if info.Type == proto.KeyStream {
		if n, err := query.With(r.node.StaleQuery, query.StreamLen{Key: r.qualified()}); err == nil {
			k.Length = new(int64(n))
		}
	} else if reply, err := r.call(lengthCommands[info.Type]); err == nil {
		k.Length = &reply.Int
	}
	return k
}

// serveValue returns a page of a key's value. Besides the route's admin scope it needs receive for the key's name, as a message's body
// does.
func (c *Console) serveValue(call *server.Call) (any, error) {
	p := params{Values: call.Query()}
	r := keyReader{c.node, uint8(p.number("db", 0, 0, kv.Databases-1)), unescape(p.Get("key"))}
	if p.err != nil {
		return nil, p.err
	}
	if !call.Principal().Allows(server.Receive, r.name) {
		return nil, errs.New(errs.Forbidden, "reading a value needs the scope receive for the key's name")
	}
	if err := call.AdmitPayloads(); err != nil {
		return nil, err
	}
	infos, err := query.With(r.node.StaleQuery, query.Keys{Keys: []string{r.qualified()}})
	if err != nil {
		return nil, err
	}
	info := infos[0]
	out := valueResponse{key: r.describe(info, call), Rows: []valueRow{}}
	switch info.Type {
	case proto.KeyNone:
	case proto.KeyString:
		start, err := r.call("getrange", "0", strconv.Itoa(bodyBytesMax-1))
		if err != nil {
			return nil, err
		}
		out.Text = &cell{Body: append([]byte{}, start.Bytes...), Bytes: *cmp.Or(out.Length, new(int64(len(start.Bytes))))}
	default:
		out.Rows, out.Next, err = r.page(info.Type, p.Get("cursor"))
	}
	return out, err
}

// page reads one page of the key's value from cursor. It reads one element first and doubles the count for each further read, so that it
// can stop early if the elements are large.
func (r keyReader) page(kind proto.KeyType, cursor string) (rows []valueRow, next string, err error) {
	rows, next = []valueRow{}, cursor
	for count, bytes := 1, int64(0); len(rows) < rowsPerPage && bytes < pageReadBytes; count = min(2*count, rowsPerPage-len(rows)) {
		var more []valueRow
		if more, next, err = r.step(kind, next, count); err != nil {
			return nil, "", err
		}
		for _, row := range more {
			for _, c := range row.Cells {
				bytes += c.Bytes
			}
		}
		rows = append(rows, more...)
		if next == "" {
			break
		}
	}
	return rows, next, nil
}

func badCursor() error {
	return errs.New(errs.BadRequest, "cursor must be the value of next from the previous page")
}

// step reads about count elements of the key's value, starting at cursor.
func (r keyReader) step(kind proto.KeyType, cursor string, count int) (rows []valueRow, next string, err error) {
	if kind == proto.KeyStream {
		return r.entries(cursor, count)
	}
	if kind == proto.KeyHash || kind == proto.KeySet {
		command, width := "hscan", 2
		if kind == proto.KeySet {
			command, width = "sscan", 1
		}
		reply, err := r.call(command, cmp.Or(cursor, "0"), "count", strconv.Itoa(count))
		if err != nil {
			return nil, "", err
		}
		next = string(reply.Items[0].Bytes)
		if next == "0" {
			next = ""
		}
		return rowsOf(reply.Items[1].Items, width), next, nil
	}
	first, err := strconv.Atoi(cmp.Or(cursor, "0"))
	if err != nil || first < 0 || first > math.MaxInt-count {
		return nil, "", badCursor()
	}
	var reply kv.Value
	if last := strconv.Itoa(first + count - 1); kind == proto.KeySortedSet {
		reply, err = r.call("zrange", strconv.Itoa(first), last, "withscores")
		rows = rowsOf(reply.Items, 2)
	} else {
		reply, err = r.call("lrange", strconv.Itoa(first), last)
		for i, item := range reply.Items {
			rows = append(rows, valueRow{Cells: []cell{cellOf([]byte(strconv.Itoa(first + i))), cellOf(item.Bytes)}})
		}
	}
	if len(rows) == count {
		next = strconv.Itoa(first + count)
	}
	return rows, next, err
}

func rowsOf(items []kv.Value, width int) []valueRow {
	rows := make([]valueRow, len(items)/width)
	for i, item := range items {
		rows[i/width].Cells = append(rows[i/width].Cells, cellOf(item.Bytes))
	}
	return rows
}

func (r keyReader) entries(cursor string, count int) (rows []valueRow, next string, err error) {
	q := query.StreamRange{Key: r.qualified(), End: proto.StreamIDMax, Count: uint64(count)}
	if _, err := fmt.Sscanf(cmp.Or(cursor, "0-0"), "%d-%d", &q.Start.Ms, &q.Start.Seq); err != nil {
		return nil, "", badCursor()
	}
	read, err := query.With(r.node.StaleQuery, q)
	if err != nil {
		return nil, "", err
	}
	text := func(id proto.StreamID) string { return fmt.Sprintf("%d-%d", id.Ms, id.Seq) }
	for _, entry := range read.Entries {
		shown := entry.Fields[:min(len(entry.Fields), 2*entryFieldsMax)]
		row := valueRow{Cells: []cell{cellOf([]byte(text(entry.ID)))}, Omitted: (len(entry.Fields) - len(shown)) / 2}
		for _, field := range shown {
			row.Cells = append(row.Cells, cellOf(field))
		}
		rows, next = append(rows, row), ""
		if following, ok := entry.ID.Next(); ok && (read.Cut || len(rows) == count) {
			next = text(following)
		}
	}
	return rows, next, nil
}
