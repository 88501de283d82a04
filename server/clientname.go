package server

import (
	"net"
	"strings"

	"tercet.dev/tercet/internal/limits"
)

const (
	// workerHeader tells apart the processes that share a token. Its value is HOST/PID, and is not authenticated.
	workerHeader   = "Tercet-Worker"
	workerBytesMax = 100
)

// clientName returns the name that the console and a message's timeline show for this client: its token's name, or
// else its IP address, and the worker that it names.
func (x *exchange) clientName() string {
	var name string
	if x.Principal != nil {
		name = x.Principal.Name
	} else {
		name, _, _ = net.SplitHostPort(x.R.RemoteAddr)
	}
	return withWorker(name, x.R.Header[workerHeader])
}

// withWorker appends the value of workerHeader to a name, if it is valid. The result fits into a receive command.
func withWorker(name string, values []string) string {
	if len(values) != 1 || !validWorker(values[0]) {
		return name[:min(len(name), limits.NameBytesMax)]
	}
	room := limits.NameBytesMax - len(" ()") - len(values[0])
	return name[:min(len(name), room)] + " (" + values[0] + ")"
}

func validWorker(worker string) bool {
	invalid := func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("._-/", r))
	}
	return worker != "" && len(worker) <= workerBytesMax && !strings.ContainsFunc(worker, invalid)
}
