package wire

// The values of Cell.State.
const (
	// CellActive may be given topics.
	CellActive = "active"
	// CellDraining is given no topics, and its topics are moved away.
	CellDraining = "draining"
	// CellJoining is being added, or added again after a restore. It serves nothing yet.
	CellJoining = "joining"
)

// Cells is the response of GET /v1/cells. A single cluster lists no cells.
type Cells struct {
	// Self is the number of the cell that responded.
	Self int `json:"self"`
	// Detached is set if the cell that responded was restored or recovered, and serves no messages until it is added again.
	Detached bool `json:"detached,omitempty"`
	// Retired is set if the cluster that responded has been removed or replaced.
	Retired  bool     `json:"retired,omitempty"`
	Cells    []Cell   `json:"cells"`
	Balancer Balancer `json:"balancer"`
	// Notes say why the balancer or a drain leaves topics in place. They are missing while the first cell is down.
	Notes []CellNote `json:"notes"`
}

// Cell is one cluster of an installation.
type Cell struct {
	// ID is the cell's number. The first cell is 0, and numbers are not reused.
	ID        int    `json:"id"`
	State     string `json:"state"`
	ClusterID string `json:"clusterId"`
	// Up is set if the node that responded can reach a node of the cell that has a leader.
	Up bool `json:"up"`
	// Level is the cell's feature level, or 0 if it is down.
	Level uint32     `json:"level"`
	Nodes []CellNode `json:"nodes"`
	Load  CellLoad   `json:"load"`
	// OpenTopics counts the moved or spread topics whose new messages the cell takes, and DrainingTopics those of which it only holds
	// older messages. Topics that never moved are in the first cell and are not counted.
	OpenTopics     int `json:"openTopics"`
	DrainingTopics int `json:"drainingTopics"`
	// Pending names the kinds of configuration, such as "tokens" and "routes", whose current state the cell
	// has not confirmed. Routes include the settings of topics and groups.
	Pending []string `json:"pending,omitempty"`
}

// CellNode is a member of a cell.
type CellNode struct {
	ID   string `json:"id"`
	Zone string `json:"zone"`
	// HTTP and Peer are HOST:PORT.
	HTTP string `json:"http"`
	Peer string `json:"peer"`
	// Version and Leader are set if the node can be reached.
	Version string `json:"version,omitempty"`
	Leader  bool   `json:"leader,omitempty"`
}

// CellLoad is the highest load among a cell's nodes, over the last seconds.
type CellLoad struct {
	// CPU is the used fraction of the processor time that the node may use, and Disk the used fraction of its disk.
	CPU               float64 `json:"cpu"`
	Disk              float64 `json:"disk"`
	LogBytesPerSecond float64 `json:"logBytesPerSecond"`
}

// Balancer holds the balancer's settings. As the body of PATCH /v1/cells, it may omit those that stay.
type Balancer struct {
	Enabled bool `json:"enabled"`
	// A cell is busy when its load has stayed above one of these for WindowSeconds.
	CPU               float64 `json:"cpu"`
	Disk              float64 `json:"disk"`
	LogBytesPerSecond float64 `json:"logBytesPerSecond"`
	WindowSeconds     int     `json:"windowSeconds"`
}

// CellNote says why a topic stays in a cell.
type CellNote struct {
	Cell int `json:"cell"`
	// Topic is empty if the note is about the whole cell.
	Topic  string `json:"topic,omitempty"`
	Reason string `json:"reason"`
	At     string `json:"at"`
}

// CellToken is the response of POST /v1/cells/tokens, and without ExpiresAt the body of POST /v1/cells/join.
type CellToken struct {
	Token     string `json:"token"`
	ExpiresAt string `json:"expiresAt,omitempty"`
}

// The values of TopicRoute.Keys: where the messages with a key go. Those without one go to any open cell.
const (
	// KeysHome sends every message with a message key or an idempotency key to the home cell.
	KeysHome = "home"
	// KeysIdempotency spreads messages by their idempotency key. The first message key or batch with keys changes it to KeysHome.
	KeysIdempotency = "idempotency"
	// KeysHashed spreads messages by their message key, or else by their idempotency key.
	KeysHashed = "hashed"
)

// TopicRoute says where a topic lives. It is the response of GET /v1/topics/{topic}/route, and of the requests that change it.
type TopicRoute struct {
	Topic string `json:"topic"`
	Epoch uint64 `json:"epoch"`
	// Open cells take new messages. Draining cells only hold older ones.
	Open     []int  `json:"open"`
	Draining []int  `json:"draining"`
	Home     int    `json:"home"`
	Keys     string `json:"keys"`
	Pinned   bool   `json:"pinned"`
	// Changing is set while a change of the route is under way.
	Changing bool `json:"changing,omitempty"`
	// Reason and ChangedAt describe the last change.
	Reason    string `json:"reason,omitempty"`
	ChangedAt string `json:"changedAt,omitempty"`
	// Shares has what each cell holds. Only GET /v1/topics/{topic}/route sets it.
	Shares []TopicShare `json:"shares,omitempty"`
}

// TopicShare is the part of a topic that one cell holds.
type TopicShare struct {
	Cell int `json:"cell"`
	// Up is false, and the counts are 0, if the cell did not respond.
	Up      bool   `json:"up"`
	Stored  uint64 `json:"stored"`
	Delayed uint64 `json:"delayed"`
	// FirstOffset, NextOffset and OldestAt are as in Topic, for this cell. The offsets include the cell's number, like those of messages.
	FirstOffset uint64 `json:"firstOffset"`
	NextOffset  uint64 `json:"nextOffset"`
	OldestAt    string `json:"oldestAt,omitempty"`
}

// TopicRoutes is a page of GET /v1/routes?after=&limit=, which lists the topics that have been moved, spread or pinned.
type TopicRoutes struct {
	Routes []TopicRoute `json:"routes"`
	Next   string       `json:"next,omitempty"`
}

// TopicMove is the body of POST /v1/topics/{topic}/move.
type TopicMove struct {
	Cell *int `json:"cell"`
}
