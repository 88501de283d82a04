//go:build integration && !portable

package hosts

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"os"
)

// allowPushes lets the hosts' nodes push to the operator's machine from their first start.
func (s *site) allowPushes(hosts ...int) {
	s.Helper()
	for _, i := range hosts {
		s.run(fmt.Sprintf("ssh q%d 'echo TERCET_PUSH_ALLOW=%s/32 >/etc/tercet/environment'", i, operatorIP))
	}
}

// subscribe creates a subscription to an endpoint on the operator's machine. The result checks that a new message is pushed.
func (s *site) subscribe() (expectPush func()) {
	pushed, err := os.Create(s.dir + "/pushed")
	s.check(err)
	s.Cleanup(func() { pushed.Close() })
	url := s.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(pushed, r.Body)
		w.WriteHeader(http.StatusNoContent)
	}))
	s.run(fmt.Sprintf(`echo '{source: shop, subscriptions: [{topic: mails, consumerGroup: send, url: "%s", batchSize: 1,
		park: true, parkedRetentionSeconds: 1209600}]}' >pushes.yaml
		tercet apply -f pushes.yaml --context prod`, url))
	return func() {
		s.Helper()
		mail := rand.Text()
		s.run(fmt.Sprintf(`tercet send mails '"%s"' --content-type application/json --context prod`, mail))
		s.await("cat pushed", mail)
	}
}
