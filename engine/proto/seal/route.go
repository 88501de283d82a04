package seal

import (
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// GroupsTable names the documents of the routes' groups, whose revisions are versions of their route. A
// query with a topic as its Key returns the route, and then the groups that were stored after the version
// From. A Document command on a route deletes its groups.
const GroupsTable = "\xffgroups"

// A RouteWrite is the Inner of a StoreRoute.
type RouteWrite struct {
	Route  []byte
	Groups []GroupWrite
}

// A GroupWrite replaces the document of a group. An empty Value deletes it.
type GroupWrite struct{ Name, Value []byte }

// Encode returns the encoded write.
func (w *RouteWrite) Encode() []byte {
	b := codec.AppendBytes(nil, w.Route)
	for _, g := range w.Groups {
		b = codec.AppendBytes(codec.AppendBytes(b, g.Name), g.Value)
	}
	return b
}

// DecodeRouteWrite is the inverse of RouteWrite.Encode. The result aliases b.
func DecodeRouteWrite(b []byte) (RouteWrite, error) {
	r := codec.Reader{Rest: b}
	w := RouteWrite{Route: r.Bytes()}
	for len(r.Rest) > 0 {
		g := GroupWrite{r.Bytes(), r.Bytes()}
		w.Groups = append(w.Groups, g)
		if len(g.Name) == 0 || len(g.Value) > limits.RouteBytesMax || len(w.Groups) > 2*limits.GroupsPerTopicMax {
			r.Fail()
		}
	}
	return w, r.Err()
}
