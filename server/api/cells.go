package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// Cells describes the installation. A single cluster lists no cells, and neither does the gateway.
func (c *Client) Cells(ctx context.Context) (wire.Cells, error) {
	cells, err := get[wire.Cells](ctx, c, "/v1/cells")
	if e, ok := errors.AsType[*Error](err); ok && e.Status == http.StatusNotFound {
		return wire.Cells{}, nil
	}
	return cells, err
}

// CellsAt is Cells of the server at a base URL, which need not be one of Servers. It does not retry.
func (c *Client) CellsAt(ctx context.Context, base string) (cells wire.Cells, err error) {
	res, err := c.getAt(ctx, base, "/v1/cells")
	if err != nil {
		return cells, err
	}
	defer res.Body.Close()
	err = decode(res, &cells)
	return cells, err
}

// SetBalancer changes the named fields of wire.Balancer.
func (c *Client) SetBalancer(ctx context.Context, s Settings) (cells wire.Cells, err error) {
	err = c.change(ctx, http.MethodPatch, "/v1/cells", s, &cells)
	return cells, err
}

// CreateCellToken creates a token with which one cluster can become a cell.
func (c *Client) CreateCellToken(ctx context.Context) (wire.CellToken, error) {
	return call[wire.CellToken](ctx, c, request{method: http.MethodPost, path: "/v1/cells/tokens", repeatable: true})
}

// JoinCell makes the client's cluster a cell of the installation that created the token.
func (c *Client) JoinCell(ctx context.Context, token string) (wire.Cell, error) {
	return call[wire.Cell](ctx, c, request{method: http.MethodPost, path: "/v1/cells/join", document: wire.CellToken{Token: token}})
}

// AddCell makes another cluster a cell of the client's installation, or attaches a restored cell again. It is idempotent.
func (c *Client) AddCell(ctx context.Context, cluster *Client) (wire.Cell, error) {
	token, err := c.CreateCellToken(ctx)
	if err != nil {
		return wire.Cell{}, err
	}
	return cluster.JoinCell(ctx, token.Token)
}

func cellPath(id int) string { return "/v1/cells/" + strconv.Itoa(id) }

// DrainCell starts moving all topics out of a cell.
func (c *Client) DrainCell(ctx context.Context, id int) (wire.Cell, error) {
	return call[wire.Cell](ctx, c, request{method: http.MethodPost, path: cellPath(id) + "/drain", repeatable: true})
}

// ResumeCell ends a drain.
func (c *Client) ResumeCell(ctx context.Context, id int) (wire.Cell, error) {
	return call[wire.Cell](ctx, c, request{method: http.MethodPost, path: cellPath(id) + "/resume", repeatable: true})
}

// RemoveCell removes a drained cell.
func (c *Client) RemoveCell(ctx context.Context, id int) error {
	return c.json(ctx, request{method: http.MethodPost, path: cellPath(id) + "/remove"}, nil)
}

// ForceRemoveCell removes a cell that is lost for good, and gives up its messages.
func (c *Client) ForceRemoveCell(ctx context.Context, id int) error {
	return c.json(ctx, request{method: http.MethodPost, path: cellPath(id) + "/remove?force=true"}, nil)
}

// Routes returns the routes of all topics that have been moved, spread or pinned, sorted by topic.
func (c *Client) Routes(ctx context.Context) (all []wire.TopicRoute, err error) {
	for after := ""; ; {
		p, err := get[wire.TopicRoutes](ctx, c, page("/v1/routes", after, 1000))
		if err != nil {
			return nil, err
		}
		all, after = append(all, p.Routes...), p.Next
		if after == "" {
			return all, nil
		}
	}
}

// Route returns where a topic lives, and what each cell holds of it.
func (c *Client) Route(ctx context.Context, topic string) (wire.TopicRoute, error) {
	return get[wire.TopicRoute](ctx, c, adminTopic(topic)+"/route")
}

func (c *Client) changeRoute(ctx context.Context, topic, action string, document any) (route wire.TopicRoute, err error) {
	err = c.change(ctx, http.MethodPost, adminTopic(topic)+"/"+action, document, &route)
	return route, err
}

// SpreadTopic opens a topic in all active cells.
func (c *Client) SpreadTopic(ctx context.Context, topic string) (wire.TopicRoute, error) {
	return c.changeRoute(ctx, topic, "spread", nil)
}

// MoveTopic sends a topic's new messages to one cell.
func (c *Client) MoveTopic(ctx context.Context, topic string, cell int) (wire.TopicRoute, error) {
	return c.changeRoute(ctx, topic, "move", wire.TopicMove{Cell: &cell})
}

// PinTopic keeps the balancer from moving a topic.
func (c *Client) PinTopic(ctx context.Context, topic string) (wire.TopicRoute, error) {
	return c.changeRoute(ctx, topic, "pin", nil)
}

// UnpinTopic undoes PinTopic.
func (c *Client) UnpinTopic(ctx context.Context, topic string) (wire.TopicRoute, error) {
	return c.changeRoute(ctx, topic, "unpin", nil)
}

// NodeAddress returns the HOST:PORT of a node's HTTP port. A node that listens on all interfaces is reached at its peer address's host.
func NodeAddress(n wire.CellNode) string {
	host, port, err := net.SplitHostPort(n.HTTP)
	peerHost, _, peerErr := net.SplitHostPort(n.Peer)
	if err != nil || peerErr != nil || !net.ParseIP(host).IsUnspecified() {
		return n.HTTP
	}
	return net.JoinHostPort(peerHost, port)
}

// CheckCell fails if the cluster ID in a response to one of CellClients is not the cell's.
func CheckCell(cell wire.Cell, clusterID string) error {
	if clusterID == cell.ClusterID {
		return nil
	}
	return fmt.Errorf("cluster %s responded instead of %s; list the cell's own nodes in --server, or add it again if it was restored", clusterID, cell.ClusterID)
}

// probeTimeout bounds the request that asks a server for its cluster ID.
const probeTimeout = 3 * time.Second

// CellClients returns a client for each cell's own nodes, for the routes that concern one cluster. They share c's credentials and
// connections, so only c needs to be closed.
//
// Each tries the cell's advertised addresses: first those that are among c's servers, then the others in the order of Nodes. Last
// come c's other servers that respond as that cluster, for when the advertised addresses cannot be reached from here. Such a server
// may be a load balancer over all cells, so callers pass the responses to CheckCell.
func (c *Client) CellClients(ctx context.Context, cells []wire.Cell) []*Client {
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	clusterIDs := make([]string, len(c.bases))
	var probes sync.WaitGroup
	for i, base := range c.bases {
		probes.Go(func() {
			s, _ := c.ClusterAt(probe, base.String()) // a server that is down is left out
			clusterIDs[i] = s.ClusterID
		})
	}
	probes.Wait()
	clients := make([]*Client, len(cells))
	for i, cell := range cells {
		var named, advertised, others []*url.URL
		for j, base := range c.bases {
			if slices.ContainsFunc(cell.Nodes, func(n wire.CellNode) bool { return NodeAddress(n) == base.Host }) {
				named = append(named, base)
			} else if clusterIDs[j] == cell.ClusterID {
				others = append(others, base)
			}
		}
		for _, n := range cell.Nodes {
			if host := NodeAddress(n); host != "" && !slices.ContainsFunc(named, func(u *url.URL) bool { return u.Host == host }) {
				advertised = append(advertised, &url.URL{Scheme: c.nodes.Current().URL.Scheme, Host: host})
			}
		}
		bases := slices.Concat(named, advertised, others)
		if len(bases) == 0 {
			bases = c.bases // CheckCell then fails
		}
		clients[i] = &Client{token: c.token, agent: c.agent, patience: c.patience, waiting: c.waiting, quiet: c.quiet, http: c.http}
		clients[i].setServers(bases)
	}
	return clients
}

// warnOfCells passes on what a response says about cells and nodes that are down.
func (c *Client) warnOfCells(h http.Header) {
	for _, note := range [...]struct{ header, text, advice string }{
		{cellhttp.HeaderPending, "the change is not in force yet in cell ", ""},
		{cellhttp.HeaderUnavailable, "the response leaves out cell ", ""},
		{cellhttp.HeaderPendingNodes, "the change is not in force yet on node ", ". Until such a node catches up, it serves its own data, " +
			"Pub/Sub and the upstream under the old credentials. To end that now, stop it on its host (systemctl stop tercet, or SIGTERM) " +
			"and start it once it can reach the others; tercet doctor shows when it has caught up"},
	} {
		if cells := h.Get(note.header); cells != "" && c.warn != nil {
			if _, told := c.warned.LoadOrStore(note.text+cells, true); !told {
				c.warn(note.text + cells + note.advice)
			}
		}
	}
}

// markFirstAttempt says in a request's header that its generated keys are new, if it has some and all are.
func markFirstAttempt(h http.Header, messages ...Message) {
	fresh := func(m Message) bool { return m.Fresh }
	reused := func(m Message) bool { return !m.Fresh && cellhttp.Generated(m.Key) }
	if slices.ContainsFunc(messages, fresh) && !slices.ContainsFunc(messages, reused) {
		h.Set(cellhttp.HeaderFirstAttempt, "true")
	}
}
