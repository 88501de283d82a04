package compat

import (
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

func buildXInfoStream(c *conn, a [][]byte) (operation, bool) {
	key := string(a[2])
	sq := &engine.StreamQuery{}
	if len(a) > 3 {
		noKey := func(w *resp.Buffer, _ bool) { w.Error(errNoKey) }
		if len(a) != 4 && len(a) != 6 || !is(a[3], "full") || len(a) == 6 && !is(a[4], "count") {
			return unlessMissing(key, "", subcommandSyntax(a), noKey), true
		}
		sq.Full, sq.Count = true, 10
		if len(a) == 6 {
			n, ok := resp.ParseInt(a[5])
			if !ok {
				return unlessMissing(key, "", errNotInteger, noKey), true
			}
			if n >= 0 {
				sq.Count = uint64(n)
			}
		}
	}
	return operation{query: &engine.Query{Kind: engine.QueryStreamInfo, Topic: key, Stream: sq}, block: noBlock,
		format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if r.Code != errs.OK {
				w.Error(codeText(r.Code))
				return
			}
			writeStreamInfo(w, a.Stream.Info, sq.Full)
		}}, true
}

func writeStreamInfo(w *resp.Buffer, s *engine.StreamInfo, full bool) {
	n := 10
	if full {
		n = 9
	}
	w.Map(n)
	w.String("length")
	w.Int(int64(s.Length))
	w.String("radix-tree-keys")
	w.Int(int64(s.RadixKeys))
	w.String("radix-tree-nodes")
	w.Int(int64(s.RadixNodes))
	w.String("last-generated-id")
	writeID(w, s.Last)
	w.String("max-deleted-entry-id")
	writeID(w, s.MaxDeleted)
	w.String("entries-added")
	w.Int(int64(s.EntriesAdded))
	w.String("recorded-first-entry-id")
	writeID(w, s.FirstID)
	if !full {
		w.String("groups")
		w.Int(int64(s.GroupCount))
		for _, e := range []struct {
			name  string
			entry *engine.StreamEntry
		}{{"first-entry", s.First}, {"last-entry", s.Final}} {
			w.String(e.name)
			if e.entry == nil {
				w.Null()
			} else {
				writeEntry(w, e.entry, false)
			}
		}
		return
	}
	w.String("entries")
	w.Array(len(s.Entries))
	for i := range s.Entries {
		writeEntry(w, &s.Entries[i], false)
	}
	w.String("groups")
	w.Array(len(s.Groups))
	for i := range s.Groups {
		g := &s.Groups[i]
		w.Map(7)
		w.String("name")
		w.String(g.Name)
		w.String("last-delivered-id")
		writeID(w, g.LastDelivered)
		w.String("entries-read")
		writeUnknown(w, g.EntriesRead)
		w.String("lag")
		writeUnknown(w, g.Lag)
		w.String("pel-count")
		w.Int(int64(g.Pending))
		w.String("pending")
		w.Array(len(g.Entries))
		for k := range g.Entries {
			e := &g.Entries[k]
			w.Array(4)
			writeID(w, e.ID)
			w.String(e.Consumer)
			w.Int(e.DeliveredAt)
			writeDeliveries(w, e.Count)
		}
		w.String("consumers")
		w.Array(len(g.Consumers))
		for k := range g.Consumers {
			writeFullConsumer(w, &g.Consumers[k])
		}
	}
}

func writeFullConsumer(w *resp.Buffer, k *engine.ConsumerInfo) {
	w.Map(5)
	w.String("name")
	w.String(k.Name)
	w.String("seen-time")
	w.Int(k.SeenAt)
	w.String("active-time")
	w.Int(max(k.ActiveAt, -1))
	w.String("pel-count")
	w.Int(int64(k.Pending))
	w.String("pending")
	w.Array(len(k.Entries))
	for i := range k.Entries {
		e := &k.Entries[i]
		w.Array(3)
		writeID(w, e.ID)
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

func buildXInfoGroups(_ *conn, a [][]byte) (operation, bool) {
	return operation{query: &engine.Query{Kind: engine.QueryStreamGroups, Topic: string(a[2]), Stream: &engine.StreamQuery{}}, block: noBlock,
		format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if r.Code != errs.OK {
				w.Error(codeText(r.Code))
				return
			}
			groups := a.Stream.Info.Groups
			w.Array(len(groups))
			for i := range groups {
				g := &groups[i]
				w.Map(6)
				w.String("name")
				w.String(g.Name)
				w.String("consumers")
				w.Int(int64(g.ConsumerCount))
				w.String("pending")
				w.Int(int64(g.Pending))
				w.String("last-delivered-id")
				writeID(w, g.LastDelivered)
				w.String("entries-read")
				writeUnknown(w, g.EntriesRead)
				w.String("lag")
				writeUnknown(w, g.Lag)
			}
		}}, true
}

func buildXInfoConsumers(_ *conn, a [][]byte) (operation, bool) {
	key, group := string(a[2]), string(a[3])
	return operation{query: &engine.Query{Kind: engine.QueryStreamConsumers, Topic: key, Group: group, Stream: &engine.StreamQuery{}}, block: noBlock,
		format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			switch {
			case r.Code == errs.GroupNotFound:
				w.Error(errNoGroupOfKey(key, group))
				return
			case r.Code != errs.OK:
				w.Error(codeText(r.Code))
				return
			}
			consumers := a.Stream.Info.Groups[0].Consumers
			w.Array(len(consumers))
			for i := range consumers {
				k := &consumers[i]
				w.Map(4)
				w.String("name")
				w.String(k.Name)
				w.String("pending")
				w.Int(int64(k.Pending))
				w.String("idle")
				w.Int(k.Idle)
				w.String("inactive")
				w.Int(max(k.Inactive, -1))
			}
		}}, true
}
