package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"net/http"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/auth"
)

// Options configure a Server. Backend is required; other zero values select defaults.
type Options struct {
	Backend Backend
	// Credentials, if set, distributes changes of the stored tokens to the other nodes.
	Credentials access.Store
	// LargeMemory, if set, is the node's budget for large responses.
	LargeMemory *budget.Pool
	// NoteReceive, if set, is told what each receive asks for.
	NoteReceive func(topic, group, deployment string)
	// Declared, if set, knows the groups of manifests. It is not for applications.
	Declared DeclaredGroups
	// Version is shown by /v1/node if the backend reports none.
	Version string
	// Logger receives the server's log; the default discards it.
	Logger hclog.Logger
	// Registerer receives the server's metrics, and /metrics serves Gatherer. Both default to a private registry.
	Registerer prometheus.Registerer
	Gatherer   prometheus.Gatherer
	// Authorizer authenticates requests. If it is nil, everything is allowed and the Authorization header is ignored.
	Authorizer Authorizer
	// Contact backs the contact-form template's routes, /api/messages/…. If it is nil, they do not exist.
	Contact contact.Store
	// Regions enables /regions/{region}/… and region failover. It is not meant for other programs to set.
	Regions regionRouter
	// Extensions add paths below /v1.
	Extensions []Extension
	// Spool is a directory for batch bodies that are too large for memory. If it is empty, such batches are rejected, as are messages
	// in a batch that exceed the size of one command.
	Spool string
	// PublicHosts are host names, besides IP literals and localhost, that requests may be addressed to.
	PublicHosts []string
	// DropHeaders extends the built-in list of request headers that are not stored with a message: names, or prefixes
	// followed by an asterisk, in any letter case.
	DropHeaders []string
	// OpenValkeyPorts, if set, returns the addresses of the Valkey ports that need no login. The first token is refused while there is one.
	OpenValkeyPorts func(context.Context) ([]string, error)
	// VirtualClock enables POST /v1/clock/advance.
	VirtualClock bool
	// TLS enables TLS on the listeners, and HTTP/2 if NextProtos offers it.
	TLS *tls.Config
	// H2C enables HTTP/2 without TLS for clients with prior knowledge.
	H2C    bool
	Limits Limits
}

// Limits bound the resources that clients can use. A zero field selects its default.
type Limits struct {
	// Connections bounds open connections, ConnectionsPerAddr those from one address (defaults 16384 and half).
	Connections, ConnectionsPerAddr int
	// Requests bounds the requests with a command in progress, and Waits the long polls (defaults 4096 and 8192).
	Requests, Waits int
	// InflightBytes bounds the request and response bodies in memory (default 64 MiB).
	InflightBytes int64
	// FirstByteTimeout bounds the wait for a new connection's first byte (default 60 s, or HeaderTimeout if that is set). At a
	// connection limit, a connection that has sent nothing for HeaderTimeout is closed to admit a new one.
	FirstByteTimeout time.Duration
	// HeaderTimeout bounds reading a request's headers (default 5 s), and IdleTimeout the time between two requests (2 min).
	HeaderTimeout, IdleTimeout time.Duration
	// BodyTimeout is the initial deadline for reading a body (default 20 s). For a body that arrives slowly, the minimum transfer rate
	// replaces it.
	BodyTimeout time.Duration
	// TransferGrace and TransferRate set the minimum transfer rate. A client has TransferGrace (default 10 s), plus one second for
	// every TransferRate bytes (default 8 KiB) that it sends or reads.
	TransferGrace time.Duration
	TransferRate  int64
	// RequestTimeout bounds the wait for a command's result, for example during an election (default 15 s). A long poll's wait is
	// added to it.
	RequestTimeout time.Duration
}

func (l *Limits) setDefaults() {
	setDefault(&l.Connections, 16384)
	setDefault(&l.ConnectionsPerAddr, (l.Connections+1)/2)
	setDefault(&l.Requests, 4096)
	setDefault(&l.Waits, 8192)
	setDefault(&l.InflightBytes, 64<<20)
	setDefault(&l.FirstByteTimeout, l.HeaderTimeout)
	setDefault(&l.FirstByteTimeout, time.Minute)
	setDefault(&l.HeaderTimeout, 5*time.Second)
	setDefault(&l.IdleTimeout, 2*time.Minute)
	setDefault(&l.BodyTimeout, 20*time.Second)
	setDefault(&l.TransferGrace, 10*time.Second)
	setDefault(&l.TransferRate, 8<<10)
	setDefault(&l.RequestTimeout, 15*time.Second)
}

// setDefault replaces a zero or negative value.
func setDefault[T cmp.Ordered](v *T, value T) {
	if *v <= *new(T) {
		*v = value
	}
}

// Access is the set of permissions that a request needs one of.
type Access = auth.Access

// The kinds of access. Health probes and the OpenAPI document need none.
const (
	Publish = auth.Publish
	Receive = auth.Receive
	Admin   = auth.Admin
	Monitor = auth.Monitor
	Look    = auth.Look
	Observe = auth.Observe
)

// An Authorizer authenticates requests. *auth.Authenticator implements it.
type Authorizer interface {
	// Authenticate returns the client's identity, nil if authentication is off, or an *errs.Error with code Unauthorized. The server
	// checks the permissions.
	Authenticate(r *http.Request) (*auth.Principal, error)
	// Required reports whether requests without credentials are refused.
	Required() bool
	// Ready returns nil once the tokens are loaded. Until then the node is not ready.
	Ready() error
}
