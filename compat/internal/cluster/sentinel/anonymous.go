package sentinel

import (
	"fmt"
	"regexp"
	"slices"
)

// anonymousSubscriptionsMax bounds the memory that a client can hold without a login.
const anonymousSubscriptionsMax = 64

var (
	// Clients also subscribe to events that only Valkey sends, such as +reboot, so the form of the name decides.
	eventChannel = regexp.MustCompile(`^[-+][a-z-]{1,63}$`)
	// Lettuce subscribes to *, and node-redis to switch-master and [-+]sdown. A pattern reveals nothing else, because
	// the Sentinel port has its own channels.
	eventPattern = regexp.MustCompile(`^(\*|switch-master|([-+]|\[[-+]{2}\])[a-z*-]{1,63})$`)
)

// RefuseAnonymous returns the error reply for a client without a login, or "" if its command is part of discovery.
// name is the command's name in the command table, and the number of args must be valid for it. subscriptions counts
// those that the client has.
func (s *Sentinel) RefuseAnonymous(name string, args [][]byte, subscriptions int) string {
	switch name {
	case "auth", "hello", "quit", "ping", "role",
		"client|capa", "client|getname", "client|id", "client|setinfo", "client|setname",
		"sentinel|help", "sentinel|masters", "sentinel|myid", "sentinel|primaries", "unsubscribe", "punsubscribe":
		return ""
	case "sentinel|ckquorum", "sentinel|get-master-addr-by-name", "sentinel|get-primary-addr-by-name",
		"sentinel|master", "sentinel|primary", "sentinel|replicas", "sentinel|sentinels", "sentinel|slaves":
		// Any other name would become part of every client's events, and could displace the names in use.
		if !slices.Contains(s.Configured, string(args[2])) {
			return "NOAUTH Authentication required for a master name that is not in --valkey-master-name."
		}
		return ""
	case "subscribe":
		return refuseSubscriptions(eventChannel, args[1:], subscriptions)
	case "psubscribe":
		return refuseSubscriptions(eventPattern, args[1:], subscriptions)
	}
	return "NOAUTH Authentication required."
}

func refuseSubscriptions(allowed *regexp.Regexp, names [][]byte, existing int) string {
	if existing+len(names) > anonymousSubscriptionsMax {
		return fmt.Sprintf("NOAUTH Authentication required for more than %d subscriptions.", anonymousSubscriptionsMax)
	}
	for _, name := range names {
		if !allowed.Match(name) {
			return "NOAUTH Authentication required for channels other than Sentinel's events."
		}
	}
	return ""
}
