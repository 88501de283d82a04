package doctor

import (
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/server/wire"
)

func unauthenticated(port string) selector {
	return selector{"tercet_port_unauthenticated", "port", port}
}

func checkPeerTLS(f *Facts, report report) string {
	f.require(report, unauthenticated("peer"), positive, "the peer port of %s has no TLS",
		"start the nodes with --peer-token or --peer-tls-cert; see docs/security.md#tls-between-nodes")
	f.require(report, selector{name: "tercet_founding_token_present"}, positive, "the founding token is still on %s",
		"delete every copy, since it can issue node certificates; if a flag or variable holds it, restart the node without that")
	f.require(report, selector{name: "tercet_insecure"}, positive, "--insecure is set on %s", "restart the nodes without it")
	return "nodes use mutual TLS, without the founding token and --insecure"
}

func (p *production) checkClientTLS(f *Facts, report report) string {
	var plain, unknown []string
	for _, n := range f.Nodes {
		switch _, secure := n.Metrics.gauge("tercet_tls_certificate_expiry_timestamp_seconds"); {
		case n.Metrics == nil:
			unknown = append(unknown, n.ID)
		case !secure:
			plain = append(plain, n.ID)
		}
	}
	switch {
	case plain != nil && strings.HasPrefix(p.server, "https:") && len(plain)+len(unknown) == len(f.Nodes):
		report(Unchecked, "TLS ends at a proxy: let clients reach the nodes' ports only through it", "")
	case plain != nil:
		report(Failure, "the client ports of "+enumerate(plain)+" have no TLS",
			"set --tls-cert and --tls-key; if a proxy terminates TLS, give its URL in --server")
	case unknown != nil:
		report(Unchecked, "not checked whether the client ports of "+enumerate(unknown)+" have TLS", "")
	}
	return "every client port has TLS"
}

func (p *production) checkTokens(f *Facts, report report) string {
	const fix = "give each application its own: `tercet token create NAME --scope publish,receive`"
	f.require(report, unauthenticated("http"), positive, "the HTTP port of %s needs no token",
		"run `tercet token create root --scope admin,publish,receive`")
	issuers, _ := f.highest("tercet_oidc_issuers")
	forApplication := func(t wire.Token) bool {
		return !grants(t, "admin") && (grants(t, "publish") || grants(t, "receive")) && (t.ExpiresAt.IsZero() || t.ExpiresAt.After(f.Time))
	}
	switch {
	case !f.usesHTTP():
		return "HTTP needs a token"
	case p.tokensErr != nil:
		report(Unchecked, fmt.Sprintf("the applications' tokens were not checked: %v", p.tokensErr), "use a token with the admin scope")
	case slices.ContainsFunc(p.tokens, forApplication):
	case issuers > 0:
		report(Unchecked, "let your OIDC issuer give no application the scope admin", "")
	default:
		report(Failure, "no token can publish or receive without the scope admin", fix)
	}
	return "HTTP needs a token, and applications have one without the scope admin"
}

func grants(t wire.Token, access string) bool {
	return slices.ContainsFunc(t.Scopes, func(scope string) bool {
		list, _, _ := strings.Cut(scope, ":")
		return slices.ContainsFunc(strings.Split(list, ","), func(s string) bool { return strings.TrimSpace(s) == access })
	})
}

// usesHTTP reports whether applications use the queue protocol, and not only the Valkey port.
func (f *Facts) usesHTTP() bool {
	published, _ := f.highest("tercet_publish_total")
	return published > 0 || len(f.Subscriptions) > 0 || len(f.valkeyNodes()) == 0
}

func (f *Facts) valkeyNodes() []Node {
	return slices.DeleteFunc(slices.Clone(f.Nodes), func(n Node) bool { return n.Valkey == "" })
}

func checkValkeyUsers(f *Facts, report report) string {
	open := Facts{Nodes: f.valkeyNodes()}
	if len(open.Nodes) == 0 {
		return ""
	}
	open.require(report, unauthenticated("valkey"), positive, "the Valkey port of %s needs no password",
		f.passwordFix("run `tercet user set default on '~*' '&*' +@all --password-file FILE`; or create a user for each application, and run `tercet user set default off`"))
	return "the Valkey port needs a password"
}
