package control

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

const (
	// tokenTable has a storedToken for each join token, under the hash of its secret. Only the root has it.
	tokenTable  = "cell-tokens"
	tokenPrefix = "tercet-cell-"
	tokenLife   = time.Hour
	// joinPatience is for how long a step of joining is repeated, as during an election.
	joinPatience = time.Minute
)

// token lets one cluster join. Its text is the prefix and the JSON in base64url.
type token struct {
	Secret []byte `json:"s"`
	// Key is the root's public key, and Peers are the addresses of its nodes.
	Key   []byte   `json:"k"`
	Peers []string `json:"p"`
}

type storedToken struct {
	Expires time.Time `json:"expires"`
	// UsedBy is the key of the cell that has used the token. It may use it again, since a response can be lost.
	UsedBy []byte `json:"usedBy,omitempty"`
	// Restored is set if a restored root has issued the token, perhaps to a revoked caller.
	Restored bool `json:"restored,omitempty"`
}

func tokenKey(secret []byte) string {
	hash := sha256.Sum256(secret)
	return hex.EncodeToString(hash[:])
}

func parseToken(text string) (t token, err error) {
	text, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if !ok || err != nil || json.Unmarshal(raw, &t) != nil || len(t.Key) != len(link.Key{}) || len(t.Peers) == 0 {
		return t, errs.New(errs.InvalidBody, "token is not a whole token from tercet cell token --server FIRST-CELL")
	}
	return t, nil
}

// identity returns this cell's key pair, and creates it the first time.
func (c *Control) identity(ctx context.Context) (*link.Identity, error) {
	if _, clusterID := c.net.Members(); clusterID == "" {
		return nil, errs.New(errs.NoLeader, "this node has not joined its cluster yet")
	}
	for {
		stored, err := c.net.Read(ctx, c.net.View().Self, network.IdentityTable, network.IdentityKey)
		if err != nil {
			return nil, err
		}
		if len(stored) > 0 {
			return link.NewIdentity(stored[0].Value)
		}
		seed := make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		_, err = c.net.Write(ctx, &proto.Document{Table: network.IdentityTable, Key: network.IdentityKey, Value: seed, IfAbsent: true})
		if err != nil && errs.CodeOf(err) != errs.Conflict {
			return nil, err
		}
	}
}

// NewToken returns a join token. It runs on a node of the root. The first one makes a single cluster the root of an installation.
func (c *Control) NewToken(ctx context.Context) (out wire.CellToken, err error) {
	identity, err := c.identity(ctx)
	if err != nil {
		return out, err
	}
	nodes, clusterID := c.net.Members()
	if c.net.View().Cells == nil {
		if err := c.net.Allows(ctx, network.Serve); err != nil {
			return out, err
		}
		_, err = c.net.Put(ctx, network.CellsTable, network.InstallationKey, network.Installation{Secret: c.node.Secret(), Balancer: defaultBalancer}, 0)
		if err == nil || errs.CodeOf(err) == errs.Conflict {
			root := network.Member{ID: route.Root, State: wire.CellActive, ClusterID: clusterID, Key: identity.Key[:], Nodes: nodes}
			_, err = c.net.Put(ctx, network.CellsTable, network.MemberKey(route.Root), root, 0)
		}
		if err != nil && errs.CodeOf(err) != errs.Conflict {
			return out, err
		}
		_ = c.loadEverywhere(ctx) // a node that is down loads the tables when it returns
	}
	_ = c.deleteWhere(ctx, tokenTable, func(d proto.StoredDocument) bool { // the next token tries again
		var stored storedToken
		return json.Unmarshal(d.Value, &stored) != nil || time.Now().After(stored.Expires)
	})
	t, expires := token{Secret: []byte(rand.Text()), Key: identity.Key[:]}, time.Now().Add(tokenLife)
	for _, node := range nodes {
		t.Peers = append(t.Peers, node.Peer)
	}
	stored := storedToken{Expires: expires, Restored: c.net.Allows(ctx, network.ChangeShared) != nil}
	_, err = c.net.Put(ctx, tokenTable, tokenKey(t.Secret), stored, 0)
	raw, _ := json.Marshal(t) // plain data
	return wire.CellToken{Token: tokenPrefix + base64.RawURLEncoding.EncodeToString(raw), ExpiresAt: string(wire.AppendTime(nil, expires.UnixMilli()))}, err
}

var askLoad = network.Subject[[]byte, []byte]{Name: "cell load", Timeout: 2 * copyTimeout}

// loadEverywhere returns once every member of this cell has an up-to-date view.
func (c *Control) loadEverywhere(ctx context.Context) error {
	if _, err := askLoad.AskMembers(ctx, c.net, nil); err != nil { // AskMember reports a member's timeout as errs.Precondition
		return errs.New(errs.CellUnavailable, "%s", errs.From(err).Text())
	}
	return nil
}

func (c *Control) serveLoad(ctx context.Context, _ []byte) ([]byte, error) {
	if err := c.net.Load(ctx); err != nil || !c.net.View().RestoredRoot() {
		return nil, err
	}
	return nil, c.net.Allows(ctx, network.ConfirmCopy)
}

type joinRequest struct {
	Secret    []byte
	ClusterID string
	Nodes     []wire.CellNode
	// Former is the number of a cell that has joined before, and Root the key of the root that it joined.
	Former route.Cell
	Root   []byte
	// Level is the cluster's feature level.
	Level uint32
	// Cells is the table of a cell that has joined before, which the response will overwrite.
	Cells *network.Copy `json:",omitempty"`
}

var (
	// askJoin returns the root's table of cells, with a record for the caller.
	askJoin     = network.Subject[joinRequest, []proto.StoredDocument]{Name: network.SubjectJoin}
	askActivate = network.Subject[bool, *network.Member]{Name: "activate", Repeatable: true}
)

// Join adds this node's cluster to the installation that issued the token, or adds it again after a restore. It can be repeated.
func (c *Control) Join(ctx context.Context, text string) (*network.Member, error) {
	t, err := parseToken(text)
	if err == nil {
		err = c.net.Load(ctx)
	}
	if err != nil {
		return nil, err
	}
	identity, err := c.identity(ctx)
	if err != nil {
		return nil, err
	}
	v, request := c.net.View(), joinRequest{Secret: t.Secret, Level: c.net.Level()}
	request.Nodes, request.ClusterID = c.net.Members()
	switch {
	case v.Is(network.Retired):
		return nil, errRetired(v.Self)
	case bytes.Equal(t.Key, identity.Key[:]):
		return c.reattachRoot(ctx, request)
	case v.Cells == nil:
		err = c.checkEmpty(ctx)
	case !bytes.Equal(t.Key, v.Member(route.Root).Key):
		err = refuse("add a new cluster", "this cluster is cell %d of another installation", v.Self)
	default:
		request.Former, request.Root = v.Self, t.Key
	}
	if err == nil {
		if err = c.loadEverywhere(ctx); err != nil {
			err = &errs.Error{Code: errs.CellUnavailable, Message: "a node of the cluster to be added does not respond: " + errs.From(err).Text(), Hint: "start all its nodes"}
		}
	}
	if err != nil {
		return nil, err
	}
	cells, err := register(ctx, identity, t, request)
	if err == nil && request.Root != nil { // only a registered cell may send a large request
		if request.Cells, err = c.cellCopy(ctx, v.Self, network.CellsTable); err == nil && request.Cells.Stamp.Root != "" {
			cells, err = register(ctx, identity, t, request)
		}
	}
	if err != nil {
		return nil, err
	}
	m, err := c.enter(ctx, identity, cells)
	if err != nil && errs.CodeOf(err) != errs.Precondition {
		return nil, errs.New(errs.OutcomeUnknown, "the cell is registered, and has not finished joining: %s", errs.From(err).Text()).
			WithHint("add it again")
	}
	return m, err
}

// register presents the token to the first node of the root that responds.
func register(ctx context.Context, identity *link.Identity, t token, request joinRequest) ([]proto.StoredDocument, error) {
	var last error
	for _, address := range t.Peers {
		client, err := identity.Dial(ctx, address, link.Key(t.Key))
		last = err
		if err != nil {
			continue
		}
		cells, err := askJoin.AskAt(ctx, client, request)
		client.Close()
		if err == nil || errs.CodeOf(err) == errs.Precondition {
			return cells, err
		}
		last = err
	}
	return nil, errs.New(errs.CellUnavailable, "cannot join through the first cell's peer addresses %s: %v", strings.Join(t.Peers, ", "), last).
		WithHint("the nodes of all cells must be able to reach each other's peer ports")
}

// enter stores the root's table of cells, copies the other tables, and asks to be made active.
func (c *Control) enter(ctx context.Context, identity *link.Identity, cells []proto.StoredDocument) (*network.Member, error) {
	// The cell's own record makes it a member, so it is written last.
	var own network.Member
	i := slices.IndexFunc(cells, func(d proto.StoredDocument) bool {
		own = network.Member{}
		return json.Unmarshal(d.Value, &own) == nil && bytes.Equal(own.Key, identity.Key[:])
	})
	if i < 0 {
		return nil, errors.New("the first cell has no record of this cell")
	}
	var steps []func(context.Context) error
	for _, d := range slices.Concat(cells[:i], cells[i+1:], cells[i:i+1]) {
		steps = append(steps, func(ctx context.Context) error {
			_, err := c.net.Write(ctx, &proto.Document{Table: network.CellsTable, Key: d.Key, Value: d.Value})
			return err
		})
	}
	steps = append(steps, c.loadEverywhere)
	if own.Fresh { // no node takes messages of its own from here on
		steps = append(steps, c.checkEmpty)
	}
	copyOf := func(table string) func(context.Context) error {
		return func(ctx context.Context) error { return c.copy(ctx, table, "") }
	}
	for _, table := range c.net.Tables() {
		steps = append(steps, copyOf(table))
	}
	var active *network.Member
	activate := func(ctx context.Context) (err error) {
		active, err = askActivate.Ask(ctx, c.net, route.Root, true)
		return err
	}
	reload := func(ctx context.Context) error { return c.net.Allows(ctx, network.ConfirmCopy) }
	for _, step := range append(steps, reload, activate, copyOf(network.CellsTable), c.loadEverywhere) {
		if err := c.repeatStep(ctx, step); err != nil {
			return nil, err
		}
	}
	return active, nil
}

// repeatStep runs an idempotent step of joining until it succeeds, is refused, or has taken joinPatience.
func (c *Control) repeatStep(ctx context.Context, step func(context.Context) error) error {
	// A registered cell is of no use until it is active, so this outlasts the request's timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinPatience)
	defer cancel()
	for {
		err := step(ctx)
		if code := errs.CodeOf(err); err == nil || code == errs.Precondition || code == errs.Draining {
			return err
		}
		c.log.Info("cannot finish joining yet", "error", err)
		if !syncutil.Sleep(ctx, tickEvery) {
			return err
		}
	}
}

// checkEmpty refuses a cluster whose data would become unreachable in a cell.
func (c *Control) checkEmpty(ctx context.Context) error {
	a, err := query.Read(ctx, c.node, query.Topics{Max: query.PageMax})
	if err != nil {
		return err
	}
	outboxes := len(a.Topics)
	topics := slices.DeleteFunc(a.Topics, func(t proto.TopicInfo) bool { return strings.HasPrefix(t.Name, limits.OutboxPrefix) })
	schedule, err := c.scheduled(ctx, "")
	subscriptions, readErr := c.net.Read(ctx, c.net.View().Self, push.Table, "")
	var what string
	outboxes -= len(topics)
	if len(topics) > 0 {
		what = "topics"
	} else if c.node.Keyspace().Keys > outboxes {
		what = "Valkey keys"
	} else if schedule != "" || len(subscriptions) > 0 {
		what = "schedules or subscriptions"
	} else {
		return cmp.Or(err, readErr)
	}
	return refuse("add a new cluster, started with --await-cell", "the cluster to be added has %s, which would become unreachable", what)
}

// useToken marks a token as used by a cell. fresh says that the cell has not joined before.
func (c *Control) useToken(ctx context.Context, secret []byte, by link.Key, fresh bool) error {
	var stored storedToken
	switch revision, err := c.net.Get(ctx, route.Root, tokenTable, tokenKey(secret), &stored); {
	case err != nil:
		return err
	case revision == 0 || time.Now().After(stored.Expires):
		return refuse("create another: tercet cell token --server FIRST-CELL", "the token is unknown or has expired")
	case fresh && (stored.Restored || c.net.Allows(ctx, network.ChangeShared) != nil):
		return refuse("create another once the first cell is active: tercet cell token --server FIRST-CELL",
			"the token admits only restored cells, because the first cell was being restored")
	case stored.UsedBy == nil:
		stored.UsedBy = by[:]
		_, err = c.net.Put(ctx, tokenTable, tokenKey(secret), stored, revision)
		return err
	case !bytes.Equal(stored.UsedBy, by[:]):
		return refuse("create another: tercet cell token --server FIRST-CELL", "another cluster has used the token")
	}
	return nil
}

func (c *Control) serveJoin(ctx context.Context, caller link.Key, request joinRequest) ([]proto.StoredDocument, error) {
	if c.net.View().Self != route.Root {
		return nil, refuse("create the token again", "this is not the first cell")
	}
	if err := checkLevel(request.Level, c.net.View().Installation); err != nil {
		return nil, err
	}
	if err := c.useToken(ctx, request.Secret, caller, request.Root == nil); err != nil {
		return nil, err
	}
	for {
		members, err := c.members(ctx)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(members, func(m network.Member) bool { return bytes.Equal(m.Key, caller[:]) }); i >= 0 {
			_, err = c.editMember(ctx, members[i].ID, func(m *network.Member) error { return c.replace(ctx, m, request) })
		} else {
			id := members[len(members)-1].ID + 1
			if request.Root != nil { // the root has been restored from a backup that is older than this cell
				id = request.Former
			}
			if id >= limits.CellsMax {
				return nil, refuse("", "the installation has had %d cells, which is the limit", limits.CellsMax)
			}
			m := network.Member{ID: id, State: wire.CellJoining, Fresh: request.Root == nil, Returned: request.Root != nil,
				ClusterID: request.ClusterID, Key: caller[:], Nodes: request.Nodes}
			if _, err = c.net.Put(ctx, network.CellsTable, network.MemberKey(id), m, 0); errs.CodeOf(err) == errs.Conflict {
				if request.Root == nil {
					continue
				}
				err = refuse("restore the first cell from a later backup", "number %d has been given to another cell", id)
			}
		}
		if err == nil && request.Cells != nil {
			err = c.adoptCopy(ctx, network.CellsTable, request.Cells)
		}
		if err != nil {
			return nil, err
		}
		_ = c.loadEverywhere(ctx) // a node that has not loaded the record refuses the cell's connections until it has
		return c.net.Read(ctx, route.Root, network.CellsTable, "")
	}
}

// replace lets a restored or recovered cluster take the place of a cell.
func (c *Control) replace(ctx context.Context, m *network.Member, request joinRequest) error {
	switch {
	case m.State == network.Removed || m.Replaced(request.ClusterID):
		return errRetired(m.ID)
	case m.ClusterID == request.ClusterID:
	case c.net.Runs(ctx, m):
		return errStillRunning(m.ID)
	default:
		m.Replace(request.ClusterID)
		m.State, m.Nodes = wire.CellJoining, request.Nodes
	}
	return nil
}

func errStillRunning(cell route.Cell) error {
	return refuse("stop all nodes of the original first", "this cluster is a copy of cell %d, which is still running", cell)
}

func errRetired(cell route.Cell) error {
	return refuse("add a new cluster; tercet cluster recover --standalone gives access to what this one stores",
		"this cluster was cell %d, and has been removed or replaced", cell)
}

// checkLevel refuses a cluster below the installation's feature level.
func checkLevel(level uint32, i network.Installation) error {
	if level >= i.Level() {
		return nil
	}
	return refuse("upgrade its nodes, and run tercet cluster finalize with one of them as --server",
		"the other cells are at feature level %d, and the cluster to be added is not", i.Level())
}
