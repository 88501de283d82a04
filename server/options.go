package server

import (
	"crypto/tls"
	"net/http"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/server/auth"
)

// Options are what a Server is made with. Backend is required; the zero value of everything else means its
// default.
type Options struct {
	Backend Backend
	// Version is shown by /v1/node and the status page when the backend does not name one.
	Version string
	// Logger receives the server's log; the default discards it.
	Logger hclog.Logger
	// Registerer receives the server's metrics and Gatherer is what /metrics shows. The default for both is a
	// registry of the server's own.
	Registerer prometheus.Registerer
	Gatherer   prometheus.Gatherer
	// Authorizer tells who makes a request. Without one everything is allowed and an Authorization header is
	// accepted and ignored.
	Authorizer Authorizer
	// Contact keeps the messages of the contact-form template's routes, /api/messages/…; without it there are none.
	Contact ContactStore
	// Regions serves /regions/{region}/… and region failover; without it there is neither. `tercet server` sets it.
	Regions regionRouter
	// Extensions add paths below /v1.
	Extensions []Extension
	// Spool is a directory for the bodies of batches that are not held in memory; without one there are none, and no message
	// of a batch is stored in parts.
	Spool string
	// PublicHosts are host names, besides IP literals and localhost, that requests may be addressed to.
	PublicHosts []string
	// DropHeaders extends the built-in list of request headers that are not stored with a message: names, or prefixes
	// followed by an asterisk, in any letter case.
	DropHeaders []string
	// TokenWarning, if set, describes access to the same data that tokens do not protect, or returns "". The response to
	// POST /v1/tokens carries the text.
	TokenWarning func() string
	// VirtualClock offers POST /v1/clock/advance.
	VirtualClock bool
	// TLS makes the listeners speak TLS, and HTTP/2 with clients that negotiate it where NextProtos offers it.
	TLS *tls.Config
	// H2C offers HTTP/2 without TLS to clients that begin with it.
	H2C    bool
	Limits Limits
}

// Limits bound what clients can make the server hold. The zero value of a field means its default.
type Limits struct {
	// Connections bounds open connections, ConnectionsPerAddr those from one address (defaults 16384 and half).
	Connections, ConnectionsPerAddr int
	// Requests bounds requests whose command is being carried out, Waits those that wait for messages
	// (defaults 4096 and 8192).
	Requests, Waits int
	// InflightBytes bounds request bodies and answers in memory (default 64 MiB).
	InflightBytes int64
	// FirstByteTimeout bounds the silence of a new connection (default 60 s, or HeaderTimeout if that is set). At a connection
	// limit, one that has been silent for HeaderTimeout is closed in favour of a new one.
	FirstByteTimeout time.Duration
	// HeaderTimeout bounds the arrival of a request's head (default 5 s), IdleTimeout the silence between two
	// requests (2 min).
	HeaderTimeout, IdleTimeout time.Duration
	// BodyTimeout bounds the arrival of a body that comes in one piece (default 20 s).
	BodyTimeout time.Duration
	// TransferGrace and TransferRate are the slowest client that is served: after the grace (default 10 s) it
	// must have sent, or taken, TransferRate bytes a second (default 8 KiB).
	TransferGrace time.Duration
	TransferRate  int64
	// RequestTimeout is how long a command may be held, through an election for instance, before the request
	// fails (default 15 s). A wait for messages comes on top.
	RequestTimeout time.Duration
}

func (l *Limits) setDefaults() {
	def := func(v *int, d int) {
		if *v <= 0 {
			*v = d
		}
	}
	defTime := func(v *time.Duration, d time.Duration) {
		if *v <= 0 {
			*v = d
		}
	}
	def(&l.Connections, 16384)
	def(&l.ConnectionsPerAddr, (l.Connections+1)/2)
	def(&l.Requests, 4096)
	def(&l.Waits, 8192)
	if l.InflightBytes <= 0 {
		l.InflightBytes = 64 << 20
	}
	defTime(&l.FirstByteTimeout, l.HeaderTimeout)
	defTime(&l.FirstByteTimeout, time.Minute)
	defTime(&l.HeaderTimeout, 5*time.Second)
	defTime(&l.IdleTimeout, 2*time.Minute)
	defTime(&l.BodyTimeout, 20*time.Second)
	defTime(&l.TransferGrace, 10*time.Second)
	if l.TransferRate <= 0 {
		l.TransferRate = 8 << 10
	}
	defTime(&l.RequestTimeout, 15*time.Second)
}

// Access is what a request wants to do.
type Access = auth.Access

// The kinds of access. Health probes and the OpenAPI document ask for none.
const (
	Publish = auth.Publish
	Receive = auth.Receive
	Admin   = auth.Admin
	Monitor = auth.Monitor
	Look    = auth.Look
	Observe = auth.Observe
)

// An Authorizer tells who makes a request. *auth.Authenticator is one.
type Authorizer interface {
	// Authenticate returns whose request it is, nil while nobody has to say who they are, or an *errs.Error of code
	// Unauthorized. What they may do is the server's to check.
	Authenticate(r *http.Request) (*auth.Principal, error)
	// Required reports whether requests without credentials are refused.
	Required() bool
	// Ready returns nil once it can tell: until then the node is not ready.
	Ready() error
}
