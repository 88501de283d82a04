package swarm

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

var printedSecret = regexp.MustCompile(`whsec_\S+`)

// checkSignature checks that a route keeps its first secret through rollouts and rollbacks. A subscription
// from outside the manifest brings its own, and a restored cluster may predate it.
func (a *app) checkSignature(g *group, header http.Header, body []byte) {
	if a.w.regrown.Load() || slices.ContainsFunc(a.endpoints, func(e *endpoint) bool { return e.group == g && !e.applied }) {
		return
	}
	signs := func(secret string) bool {
		key, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, "whsec_"))
		mac := hmac.New(sha256.New, key)
		fmt.Fprintf(mac, "%s.%s.%s", header.Get("Webhook-Id"), header.Get("Webhook-Timestamp"), body)
		return strings.Contains(header.Get("Webhook-Signature"), base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	if a.applies("setting", g.secret != "") {
		if !signs(g.secret) {
			a.violate("setting", "a push of group %s is not signed with its route's first secret", g.name)
		}
	} else if i := slices.IndexFunc(a.secrets, signs); i >= 0 {
		g.secret = a.secrets[i]
	}
}
