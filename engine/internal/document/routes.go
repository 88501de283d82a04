package document

import (
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// groupsOf names the table with the groups of a topic's route.
func groupsOf(topic string) string { return seal.GroupsTable + " " + topic }

// StoreRoute applies a seal.StoreRoute.
func (dt *Tables) StoreRoute(v *proto.SealView, res *proto.Result) {
	w, _ := seal.DecodeRouteWrite(v.Inner) // Parse has checked it
	route := proto.Document{Table: seal.RoutesTable, Key: string(v.Topic), Value: w.Route, IfRevision: v.Epoch, IfAbsent: v.Epoch == 0}
	dt.write(&route, res)
	if res.Code != errs.OK {
		return
	}
	table := groupsOf(route.Key)
	for _, g := range w.Groups {
		dt.Store.DirtyBytes.Add(int64(len(g.Name) + len(g.Value) + 64))
		if len(g.Value) == 0 {
			dt.remove(table, string(g.Name))
		} else {
			dt.put(table, string(g.Name), &Document{value: slices.Clone(g.Value), revision: v.Number, dirty: true})
		}
	}
}

// tablesFull reports whether there is no room for another table. Those of groups do not count.
func (dt *Tables) tablesFull() bool {
	n := 0
	for table := range dt.documents {
		if !strings.HasPrefix(table, seal.GroupsTable) {
			n++
		}
	}
	return n >= limits.DocumentTablesMax
}
