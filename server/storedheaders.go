package server

import (
	"fmt"
	"net/http"
	"net/textproto"
	"slices"
	"strings"

	"tercet.dev/tercet/server/internal/request"
)

// transportHeaders describe the connection, the client or the request rather than the message.
var transportHeaders = []string{
	"Vqs-*", "Tercet-*", "Sec-*", "Proxy-*", "X-Forwarded-*", "X-Vercel-*",
	"Accept", "Accept-Charset", "Accept-Encoding", "Accept-Language", "Alt-Used", "Cache-Control", "Cdn-Loop", "Connection",
	"Content-Length", "Content-Type", "Date", "Dnt", "Expect", "Forwarded", "Host", "Http2-Settings", "If-Match",
	"If-Modified-Since", "If-None-Match", "If-Range", "If-Unmodified-Since", "Keep-Alive", "Max-Forwards", "Origin", "Pragma",
	"Priority", "Range", "Referer", "Retry-After", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Upgrade-Insecure-Requests",
	"User-Agent", "Via", "Warning", "X-Real-Ip", "X-Request-Id",
}

// credentialHeaders carry the publisher's credentials, or the identity that an authenticating proxy asserts for it. A
// consumer could replay them.
var credentialHeaders = []string{
	// Standard and generic credential headers.
	"Authorization", "Cookie", "Set-Cookie", "Www-Authenticate", "Api-Key", "Apikey", "X-Api-Key", "X-Access-Token", "X-Auth-Token",
	"X-Authorization", "X-Csrf-Token", "X-Id-Token", "X-Jwt-Assertion", "X-Jwt-Payload", "X-Original-Authorization",
	"X-Refresh-Token", "X-Userinfo", "X-Xsrf-Token",
	// Client certificates forwarded by a TLS terminator.
	"Client-Cert", "Client-Cert-Chain", "Ssl-Client-*", "X-Client-Cert", "X-Ssl-Client-*",
	// AWS: Application Load Balancer, Verified Access, VPC Lattice, API Gateway, SigV4.
	"X-Amzn-Oidc-*", "X-Amzn-Mtls-*", "X-Amzn-Ava-*", "X-Amzn-Lattice-Identity*", "X-Amzn-Remapped-Authorization", "X-Amz-Security-Token",
	// Cloudflare Access.
	"Cf-Access-*",
	// Google Cloud: Identity-Aware Proxy, Cloud Run, API Gateway, Endpoints.
	"X-Goog-Iap-*", "X-Goog-Authenticated-User-*", "X-Goog-Api-Key", "X-Serverless-Authorization", "X-Apigateway-Api-Userinfo",
	"X-Endpoint-Api-Userinfo",
	// Azure: App Service, Functions, API Management.
	"X-Ms-Token-*", "X-Ms-Client-Principal*", "X-Zumo-Auth", "X-Arr-Clientcert", "X-Functions-Key", "Ocp-Apim-Subscription-Key",
	// oauth2-proxy, Pomerium, authentik, Authelia, Vouch, mod_auth_openidc, Teleport, Tailscale, ngrok.
	"X-Auth-Request-*", "Gap-Auth", "Gap-Signature", "X-Pomerium-*", "X-Authentik-*", "Remote-User", "Remote-Groups", "Remote-Email",
	"Remote-Name", "X-Remote-User", "X-Webauth-*", "X-Vouch-*", "Oidc_*", "Oidc-*", "Teleport-Jwt-Assertion", "Tailscale-User-*",
	"Ngrok-Auth-*",
}

// headerSet matches canonical header names against names and prefixes.
type headerSet struct {
	names    map[string]bool
	prefixes []string
}

var neverStored = newHeaderSet(transportHeaders, credentialHeaders)

// newHeaderSet takes header names and prefixes followed by an asterisk, in any letter case.
func newHeaderSet(lists ...[]string) headerSet {
	s := headerSet{names: make(map[string]bool)}
	for _, pattern := range slices.Concat(lists...) {
		name, isPrefix := strings.CutSuffix(pattern, "*")
		name = textproto.CanonicalMIMEHeaderKey(name)
		if isPrefix {
			s.prefixes = append(s.prefixes, name)
		} else {
			s.names[name] = true
		}
	}
	return s
}

func (s headerSet) has(name string) bool {
	return s.names[name] || slices.ContainsFunc(s.prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// CheckDropHeaders validates a value for Options.DropHeaders.
func CheckDropHeaders(patterns []string) error {
	for _, pattern := range patterns {
		if !request.ValidToken(pattern) || strings.Contains(strings.TrimSuffix(pattern, "*"), "*") {
			return fmt.Errorf("%q: want a header name, or a prefix followed by one *", pattern)
		}
	}
	return nil
}

// stored reports whether a request header is stored with the message and delivered to consumers. It does not consider Options.DropHeaders,
// which can exclude further headers. name is in canonical form.
func stored(name string) bool { return !neverStored.has(name) }

// hopByHop reports whether the request's Connection header names the header (RFC 9110, 7.6.1).
func hopByHop(h http.Header, name string) bool {
	for _, value := range h["Connection"] {
		for option := range strings.SplitSeq(value, ",") {
			if strings.EqualFold(strings.Trim(option, " \t"), name) {
				return true
			}
		}
	}
	return false
}
