package valkeycopy

import (
	"context"
	"fmt"
	"math"
	"strconv"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine/proto"
)

// lastID is the highest stream ID. No range can begin after it.
const lastID = "18446744073709551615-18446744073709551615"

// info is a reply of XINFO.
type info map[string]valkey.ValkeyMessage

// text returns a string or an integer, or "" for a field that is null or that the server lacks.
func (i info) text(name string) string {
	v := i[name]
	if v.IsInt64() {
		n, _ := v.ToInt64()
		return strconv.FormatInt(n, 10)
	}
	if !v.IsString() {
		return ""
	}
	s, _ := v.ToString()
	return s
}

// option returns an option of a command with a field's value, or nothing if there is none.
func (i info) option(keyword, name string) []string {
	if value := i.text(name); value != "" {
		return []string{keyword, value}
	}
	return nil
}

func (r *reader) infos(ctx context.Context, name string, args ...string) ([]info, error) {
	rows, err := r.do(ctx, r.key, name, args...).ToArray()
	all := make([]info, len(rows))
	for i := 0; i < len(rows) && err == nil; i++ {
		all[i], err = rows[i].AsMap()
	}
	return all, err
}

func (r *reader) readStream(ctx context.Context) error {
	newest, err := r.readEntries(ctx)
	if err == nil && newest == "0-0" { // Only a group can create an empty stream.
		if err = r.add("XGROUP CREATE", temporaryMark, "0", "MKSTREAM"); err == nil {
			err = r.add("XGROUP DESTROY", temporaryMark)
		}
	}
	if err != nil {
		return err
	}
	var stream info
	if stream, err = r.do(ctx, r.key, "XINFO STREAM").AsMap(); err != nil {
		return err
	}
	counted, err := r.readLastID(ctx, stream, newest)
	if err != nil {
		return err
	}
	groups, err := r.infos(ctx, "XINFO GROUPS")
	for i := 0; i < len(groups) && err == nil; i++ {
		if !counted {
			delete(groups[i], "entries-read") // It would give a wrong lag without entries-added.
		}
		err = r.readGroup(ctx, groups[i])
	}
	if err != nil {
		return err
	}
	return r.inspect(ctx, "", "TERCET GETSTREAM")
}

// readLastID emits the stream's last ID, and reports whether its counters went with it. ElastiCache Serverless may lack XSETID.
// There, an entry that is deleted at once sets the ID.
func (r *reader) readLastID(ctx context.Context, stream info, newest string) (counted bool, err error) {
	last := stream.text("last-generated-id")
	if r.destination != nil && !r.destination.tercet {
		err = r.destination.do(ctx, r.key, "XSETID", "no ID").Error()
	}
	switch {
	case isUnknownCommand(err) && last == newest:
		return false, nil
	case isUnknownCommand(err):
		if err = r.add("XADD", last, temporaryMark, ""); err == nil {
			err = r.add("XDEL", last)
		}
		return false, err
	case endsRun(err):
		return false, err
	}
	counters := append(stream.option("ENTRIESADDED", "entries-added"), stream.option("MAXDELETEDID", "max-deleted-entry-id")...)
	return true, r.emit(element{command{"XSETID", []string{last}}, counters})
}

func (r *reader) readEntries(ctx context.Context) (newest string, err error) {
	newest, from, overHTTP := "0-0", "-", 0
	if r.skipEntries {
		return newest, nil
	}
	err = paginate(func(count int) (bytes int, more bool, err error) {
		entries, err := r.do(ctx, r.key, "XRANGE", from, "+", "COUNT", strconv.Itoa(count)).AsXRangeSlices()
		if err != nil {
			return 0, false, pageError{err}
		}
		for _, entry := range entries {
			args := []string{entry.ID}
			for _, pair := range entry.FieldValues {
				args = append(args, pair.Field, pair.Value)
			}
			if publishedOverHTTP(args) {
				overHTTP++
			}
			if err := r.checkComplete(args); err != nil {
				return 0, false, err
			}
			if err := r.add("XADD", args...); err != nil {
				return 0, false, err
			}
			// Tercet may return fewer entries than asked for, so only an empty page is the end.
			newest, bytes, from, more = entry.ID, bytes+sizeOf(args), "("+entry.ID, entry.ID != lastID
		}
		return bytes, more, nil
	})
	if overHTTP > 0 && r.tercet && r.leftOut != nil {
		r.leftOut(fmt.Sprintf("the expiry, keys and deployment of %d HTTP messages", overHTTP))
	}
	return newest, err
}

// checkComplete refuses the stand-in that Tercet returns for a message that is too large for this protocol.
func (r *reader) checkComplete(entry []string) error {
	if !r.tercet || len(entry) < 5 || entry[1] != "body" || entry[2] != "" {
		return nil
	}
	for i := 3; i < len(entry); i += 2 {
		if entry[i] == "body-bytes" {
			return fmt.Errorf("%w: entry %s has %s bytes and can be read only over HTTP", errUnsupported, entry[0], entry[i+1])
		}
	}
	return nil
}

// unowned reports whether a consumer stands for Tercet's HTTP leases or for released entries.
func unowned(consumer string) bool { return consumer == proto.HTTPConsumer || consumer == "" }

func (r *reader) readGroup(ctx context.Context, group info) error {
	name := group.text("name")
	create := command{"XGROUP CREATE", []string{name, group.text("last-delivered-id")}}
	if err := r.emit(element{create, group.option("ENTRIESREAD", "entries-read")}); err != nil {
		return err
	}
	consumers, err := r.infos(ctx, "XINFO CONSUMERS", name)
	for i := 0; i < len(consumers) && err == nil; i++ {
		if consumer := consumers[i].text("name"); !unowned(consumer) {
			err = r.add("XGROUP CREATECONSUMER", name, consumer)
		}
	}
	if err == nil {
		err = r.readPending(ctx, name)
	}
	if err != nil {
		return err
	}
	return r.inspect(ctx, fmt.Sprintf(" of group %q", name), "TERCET GETGROUP", name)
}

// readPending emits a group's pending entries, except those that have left the stream: XCLAIM cannot create them.
func (r *reader) readPending(ctx context.Context, group string) error {
	from, deleted := "-", 0
	err := paginate(func(count int) (bytes int, more bool, err error) {
		rows, err := r.do(ctx, r.key, "XPENDING", group, from, "+", strconv.Itoa(count)).ToArray()
		if err != nil || len(rows) == 0 {
			return 0, false, err
		}
		ids, claims, lookups := make([]string, len(rows)), make([]element, len(rows)), make([]command, len(rows))
		for i := range rows {
			if ids[i], claims[i], err = r.claim(group, rows[i]); err != nil {
				return 0, false, err
			}
			lookups[i] = command{"XRANGE", []string{ids[i], ids[i]}}
		}
		found, err := r.pipeline(ctx, r.key, lookups...)
		for i := 0; i < len(found) && err == nil; i++ {
			if entries, _ := found[i].ToArray(); len(entries) == 0 {
				deleted++
			} else {
				bytes, err = bytes+found[i].CacheSize(), r.emit(claims[i])
			}
		}
		last := ids[len(ids)-1]
		from = "(" + last
		return bytes, last != lastID, err
	})
	if deleted > 0 && r.warn != nil {
		r.warn(fmt.Sprintf("left out: %d pending IDs of group %q whose entries were deleted or trimmed", deleted, group))
	}
	return err
}

// claim converts a row of XPENDING.
func (r *reader) claim(group string, row valkey.ValkeyMessage) (id string, claim element, err error) {
	parts, err := row.ToArray()
	if err != nil || len(parts) != 4 {
		return "", claim, fmt.Errorf("%s: malformed reply to XPENDING", r.name)
	}
	fields := info{"id": parts[0], "consumer": parts[1], "idle": parts[2]}
	deliveries, err := parts[3].AsInt64()
	id, consumer, count := fields.text("id"), fields.text("consumer"), strconv.FormatInt(min(deliveries, math.MaxUint32), 10)
	if unowned(consumer) {
		if r.forTercet {
			return id, element{command: command{"XNACK", []string{group, "SILENT", "IDS", "1", id, "RETRYCOUNT", count, "FORCE"}}}, err
		}
		consumer = proto.HTTPConsumer
	}
	claim.command = command{"XCLAIM", []string{group, consumer, "0", id, "RETRYCOUNT", count, "FORCE", "JUSTID"}}
	if idle, _ := parts[2].AsInt64(); idle >= 0 {
		claim.hints = fields.option("IDLE", "idle")
	}
	return id, claim, err
}
