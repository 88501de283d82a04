package month

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// A shop serves the application's releases, each under /HOST. Like the SDK, a handler names its own
// deployment in every request.
type shop struct {
	t      *testing.T
	client *harness.Client

	mu     sync.Mutex
	secret string
	hosts  map[int]*release
	// runs names the releases that ran each payload, and ticks counts the runs of each scheduled message.
	runs  map[string][]string
	ticks map[string]int
}

func (r *release) header() map[string]string {
	if r.pin.id == "" {
		return map[string]string{}
	}
	return map[string]string{"Vqs-Deployment-Id": r.pin.id}
}

func (s *shop) signed(r *http.Request, body []byte) bool {
	key, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(s.secret, "whsec_"))
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%s.%s", r.Header.Get("Webhook-Id"), r.Header.Get("Webhook-Timestamp"), body)
	return strings.Contains(r.Header.Get("Webhook-Signature"), base64.StdEncoding.EncodeToString(mac.Sum(nil)))
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	path := strings.Split(r.URL.Path, "/")
	host, _ := strconv.Atoi(path[1])
	code, topic := s.hosts[host], r.Header.Get("Ce-Vqsqueuename")
	if !s.signed(r, body) {
		s.t.Errorf("the push of %s to %s is not signed with the first secret", body, r.URL)
	}
	if code == nil || code.files[topic] != path[3] || !s.run(code, r.Header.Get("Ce-Vqsmessageid"), string(body)) {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	s.acknowledge(code, topic, r.Header.Get("Ce-Vqsconsumergroup"), r.Header.Get("Ce-Vqsreceipthandle"))
}

// run is the handler. It reports whether it succeeded.
func (s *shop) run(code *release, id, body string) bool {
	if body == "tick" {
		s.ticks[id]++
		return true
	}
	s.runs[body] = append(s.runs[body], code.name)
	return !strings.HasSuffix(body, "poison") || len(s.runs[body]) > 1
}

func (s *shop) acknowledge(code *release, topic, group, receipt string) {
	path := fmt.Sprintf("/api/v3/topic/%s/consumer/%s/lease/%s", topic, group, receipt)
	if a := s.client.Do(s.t.Context(), http.MethodDelete, path, code.header(), nil); a.Outcome != harness.OK {
		s.t.Errorf("%s cannot acknowledge a message of %s: %v", code.name, topic, a)
	}
}

// poll runs a release's polling worker for n messages. After an empty receive, the virtual clock would wait for it.
func (s *shop) poll(code *release, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for range n {
		got, _ := s.client.Receive(s.t.Context(), harness.Receive{Topic: polledTopic, Group: pollingGroup, Visibility: -1, Header: code.header()})
		if len(got) == 0 {
			return
		}
		s.run(code, "", string(got[0].Body))
		s.acknowledge(code, polledTopic, pollingGroup, got[0].Receipt)
	}
}
