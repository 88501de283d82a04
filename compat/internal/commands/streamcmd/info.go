package streamcmd

import (
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

func buildXInfoStream(_ *Parser, a [][]byte) (operation.Op, error) {
	key := string(a[2])
	q := query.StreamInfo{Key: key}
	if len(a) > 3 {
		noKey := func(w *resp.Buffer, _ bool) { w.Error(render.ErrNoKey) }
		if len(a) != 4 && len(a) != 6 || !command.Is(a[3], "full") || len(a) == 6 && !command.Is(a[4], "count") {
			return unlessMissing(key, "", render.SubcommandSyntax(a), noKey), nil
		}
		q.Full, q.Count = true, 10
		if len(a) == 6 {
			n, ok := resp.ParseInt(a[5])
			if !ok {
				return unlessMissing(key, "", argv.ErrNotInteger, noKey), nil
			}
			if n >= 0 {
				q.Count = uint64(n)
			}
		}
	}
	return operation.Read(q, func(w *resp.Buffer, r *proto.Result, info *proto.StreamInfo) {
		if !render.Failed(w, r) {
			writeStreamInfo(w, info, q.Full)
		}
	}), nil
}

func writeStreamInfo(w *resp.Buffer, s *proto.StreamInfo, full bool) {
	info := render.Pairs{
		"length", s.Length,
		"radix-tree-keys", int64(s.RadixKeys),
		"radix-tree-nodes", int64(s.RadixNodes),
		"last-generated-id", s.Last,
		"max-deleted-entry-id", s.MaxDeleted,
		"entries-added", s.EntriesAdded,
		"recorded-first-entry-id", s.FirstID,
	}
	if full {
		info = append(info,
			"entries", func() { writeEntries(w, s.Entries, false) },
			"groups", func() { writeFullGroups(w, s.Groups) })
	} else {
		info = append(info,
			"groups", s.GroupCount,
			"first-entry", func() { writeEntryOrNull(w, s.First) },
			"last-entry", func() { writeEntryOrNull(w, s.Final) })
	}
	render.Map(w, info...)
}

func writeEntryOrNull(w *resp.Buffer, e *proto.StreamEntry) {
	if e == nil {
		w.Null()
	} else {
		writeEntry(w, e, false)
	}
}

// writeFullGroups writes the consumer groups of XINFO STREAM FULL.
func writeFullGroups(w *resp.Buffer, groups []proto.StreamGroupInfo) {
	w.Array(len(groups))
	for _, g := range groups {
		render.Map(w,
			"name", g.Name,
			"last-delivered-id", g.LastDelivered,
			"entries-read", func() { writeUnknown(w, g.EntriesRead) },
			"lag", func() { writeUnknown(w, g.Lag) },
			"pel-count", g.Pending,
			"pending", func() { writeFullPending(w, g.Entries, true) },
			"consumers", func() { writeFullConsumers(w, g.Consumers) })
	}
}

// writeFullConsumers writes a group's consumers for XINFO STREAM FULL.
func writeFullConsumers(w *resp.Buffer, consumers []proto.ConsumerInfo) {
	w.Array(len(consumers))
	for _, k := range consumers {
		render.Map(w,
			"name", k.Name,
			"seen-time", k.SeenAt,
			"active-time", max(k.ActiveAt, -1),
			"pel-count", k.Pending,
			"pending", func() { writeFullPending(w, k.Entries, false) })
	}
}

// writeFullPending writes a group's or a consumer's pending entries for XINFO STREAM FULL.
func writeFullPending(w *resp.Buffer, entries []proto.PendingEntry, withConsumer bool) {
	w.Array(len(entries))
	for _, e := range entries {
		if withConsumer {
			w.Array(4)
			render.ID(w, e.ID)
			w.String(e.Consumer)
		} else {
			w.Array(3)
			render.ID(w, e.ID)
		}
		w.Int(e.DeliveredAt)
		writeDeliveries(w, e.Count)
	}
}

// writeUnknown writes n, or null if it is negative (unknown).
func writeUnknown(w *resp.Buffer, n int64) {
	if n < 0 {
		w.Null()
		return
	}
	w.Int(n)
}

func buildXInfoGroups(_ *Parser, a [][]byte) (operation.Op, error) {
	return operation.Read(query.StreamGroups{Key: string(a[2])}, func(w *resp.Buffer, r *proto.Result, groups []proto.StreamGroupInfo) {
		if render.Failed(w, r) {
			return
		}
		w.Array(len(groups))
		for _, g := range groups {
			render.Map(w,
				"name", g.Name,
				"consumers", g.ConsumerCount,
				"pending", g.Pending,
				"last-delivered-id", g.LastDelivered,
				"entries-read", func() { writeUnknown(w, g.EntriesRead) },
				"lag", func() { writeUnknown(w, g.Lag) })
		}
	}), nil
}

func buildXInfoConsumers(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[2]), string(a[3])
	q := query.StreamConsumers{Key: key, Group: group}
	return operation.Read(q, func(w *resp.Buffer, r *proto.Result, g query.GroupConsumers) {
		if r.Code == errs.GroupNotFound {
			w.Error(errNoGroupOfKey(key, group))
		} else if !render.Failed(w, r) {
			w.Array(len(g.Consumers))
			for _, k := range g.Consumers {
				render.Map(w, "name", k.Name, "pending", k.Pending, "idle", k.Idle, "inactive", max(k.Inactive, -1))
			}
		}
	}), nil
}
