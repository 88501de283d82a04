package console

import (
	"cmp"
	"encoding/json"
	"net"
	"net/url"
	"strconv"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

const (
	clientsPerNodeMax = 200
	keysPerPage       = 50
	// keysExaminedMax limits the keys examined by one request, and keysPerStep those examined per hold of the engine's lock.
	keysExaminedMax = 100_000
	keysPerStep     = 1000
)

func (c *Console) answerValkey(question []byte) ([]byte, error) {
	port := c.valkey.Load()
	if port == nil {
		return json.Marshal(nil)
	}
	clients := clientsPerNodeMax
	if string(question) == withoutClients {
		clients = 0
	}
	activity, err := (*port).Activity(clients)
	if err != nil {
		return nil, err
	}
	return json.Marshal(activity)
}

// valkeyNode is one node's Valkey port. Activity is nil if it has none, or if Error is set.
type valkeyNode struct {
	ID       string           `json:"id"`
	Address  string           `json:"address"`
	Activity *advice.Activity `json:"activity"`
	Error    string           `json:"error,omitempty"`
}

// valkeyAddress returns where clients reach a node's Valkey port. As in the replies to SENTINEL, a node that listens on all interfaces
// is at the host of its peer address. If that is loopback, as in a container, it is at the host that the browser has asked for.
func valkeyAddress(n raft.NodeStatus, requestHost string) string {
	host, port, err := net.SplitHostPort(n.Valkey)
	if err != nil || host != "" && !net.ParseIP(host).IsUnspecified() {
		return n.Valkey
	}
	host, _, _ = net.SplitHostPort(n.Peer)
	if host == "" || host == "localhost" || net.ParseIP(host).IsLoopback() {
		host = (&url.URL{Host: requestHost}).Hostname()
	}
	return net.JoinHostPort(host, port)
}

type database struct {
	DB   int `json:"db"`
	Keys int `json:"keys"`
}

type valkeyResponse struct {
	Keys int `json:"keys"`
	// Databases lists the numbered Valkey databases that contain keys.
	Databases []database    `json:"databases"`
	Nodes     []valkeyNode  `json:"nodes"`
	Traffic   trafficSample `json:"traffic"`
}

func (c *Console) serveValkey(call *server.Call) (any, error) {
	keyspace := c.node.Keyspace()
	out := valkeyResponse{Keys: keyspace.Keys, Databases: []database{}, Nodes: []valkeyNode{}}
	out.Traffic = c.traffic.current()
	for db, d := range keyspace.DBs {
		if d.Keys > 0 {
			out.Databases = append(out.Databases, database{db, d.Keys})
		}
	}
	for _, r := range askMembers[*advice.Activity](c, subjectValkey, nil) {
		n := valkeyNode{ID: r.node.ID, Address: valkeyAddress(r.node, call.Request().Host), Activity: r.value}
		if r.err != nil {
			n.Error = errs.From(r.err).Text()
		}
		out.Nodes = append(out.Nodes, n)
	}
	return out, nil
}

type key struct {
	Name string `json:"name"`
	Path string `json:"path"`
	Type string `json:"type"`
	// TTLSeconds is nil for a key that does not expire.
	TTLSeconds *float64 `json:"ttlSeconds"`
	// Length counts a string's bytes or another type's elements. It is nil if it is unknown.
	Length *int64 `json:"length"`
	// Readable reports whether the caller may see the value.
	Readable bool `json:"readable"`
}

// keysResponse is a page of keys in the order of SCAN. Next is the cursor of the next page, empty at the end.
type keysResponse struct {
	Keys []key  `json:"keys"`
	Next string `json:"next"`
}

func (c *Console) serveKeys(call *server.Call) (any, error) {
	q := call.Query()
	scan := query.Scan{Match: q.Get("match")}
	if text := q.Get("cursor"); text != "" {
		var err error
		if scan.Cursor, err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, badCursor()
		}
	}
	db, err := strconv.ParseUint(cmp.Or(q.Get("db"), "0"), 10, 8)
	if err != nil || db >= kv.Databases {
		return nil, errs.New(errs.BadRequest, "db must be a number from 0 to %d", kv.Databases-1)
	}
	scan.DB = uint8(db)
	out := keysResponse{Keys: []key{}}
	for examined := uint64(0); len(out.Keys) < keysPerPage && examined < keysExaminedMax; examined += scan.Count {
		scan.Count = uint64(keysPerPage - len(out.Keys))
		if examined >= keysPerStep {
			scan.Count = keysPerStep // few keys match the filter, so scan more per step, even if the page then exceeds its size
		}
		page, err := query.With(c.node.StaleQuery, scan)
		if err != nil {
			return nil, err
		}
		for _, info := range page.Keys {
			out.Keys = append(out.Keys, keyReader{c.node, uint8(db), info.Name}.describe(info, call))
		}
		scan.Cursor = page.Next
		if scan.Cursor == 0 {
			return out, nil
		}
	}
	out.Next = strconv.FormatUint(scan.Cursor, 10)
	return out, nil
}
