//go:build integration && !portable

package frameworks

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	neturl "net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A synapse is a Matrix server with one user and one room. Its main process takes messages, and its worker, which
// learns of them only through the Valkey port, delivers them.
type synapse struct {
	t                    *testing.T
	mainPort, workerPort string
	token, room          string
	// since is the position up to which the worker has delivered.
	since           string
	sent, delivered []string
}

// matrixResponse has the fields of all responses that the test reads.
type matrixResponse struct {
	AccessToken string `json:"access_token"`
	RoomID      string `json:"room_id"`
	NextBatch   string `json:"next_batch"`
	Rooms       struct {
		Join map[string]struct {
			Timeline struct {
				Events []struct{ Content struct{ Body string } }
			}
		}
	}
}

func startSynapse(t *testing.T, balancer string) *synapse {
	bin, dir, port := harness.PythonBin(t, "test/frameworks/synapse"), t.TempDir(), harness.FreePorts(t, 2)
	s := &synapse{t: t, mainPort: strconv.Itoa(port), workerPort: strconv.Itoa(port + 1)}
	_, balancerPort, _ := net.SplitHostPort(balancer)
	variables := strings.NewReplacer("$BALANCER_PORT", balancerPort, "$DATABASE_URL", harness.StartPostgres(t).URL,
		"$MAIN_PORT", s.mainPort, "$WORKER_PORT", s.workerPort)
	for _, name := range []string{"homeserver.yaml", "worker.yaml"} {
		text, err := os.ReadFile("synapse/" + name)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), []byte(variables.Replace(string(text))), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	s.start(dir, s.mainPort, bin+"/synapse_homeserver", "-c", "homeserver.yaml")
	s.start(dir, s.workerPort, bin+"/synapse_worker", "-c", "homeserver.yaml", "-c", "worker.yaml")
	const user = `{"username": "ann", "password": "test", "auth": {"type": "m.login.dummy"}}`
	s.token = s.call(s.mainPort, "POST", "register", user).AccessToken
	s.room = s.call(s.mainPort, "POST", "createRoom", "{}").RoomID
	return s
}

func (s *synapse) start(dir, port string, argv ...string) {
	p := harness.StartProcess(s.t, filepath.Join(dir, port+".log"), dir, nil, argv...)
	s.t.Cleanup(func() {
		if log := p.Log(); s.t.Failed() {
			s.t.Logf("%s:\n%s", argv[0], log[max(0, len(log)-8000):])
		}
	})
	harness.Until(s.t, time.Minute, argv[0], func() error {
		if !p.Alive() {
			s.t.Fatalf("%s has exited", argv[0])
		}
		nc, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			nc.Close()
		}
		return err
	})
}

// call makes a request of the client API, which must succeed.
func (s *synapse) call(port, method, path, body string) (r matrixResponse) {
	s.t.Helper()
	request, _ := http.NewRequest(method, "http://127.0.0.1:"+port+"/_matrix/client/v3/"+path, strings.NewReader(body))
	if s.token != "" {
		request.Header.Set("Authorization", "Bearer "+s.token)
	}
	response, err := (&http.Client{Timeout: harness.Patience(time.Minute)}).Do(request)
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	if err := json.Unmarshal(text, &r); err != nil || response.StatusCode != http.StatusOK {
		s.t.Fatalf("%s: %s, %v: %s", path, response.Status, err, text)
	}
	return r
}

// chat sends messages until the worker has delivered all so far, once each and in order. One message would not do:
// if its notification is lost with a connection, the worker delivers it only with the next.
func (s *synapse) chat(when string) {
	s.t.Helper()
	began := time.Now()
	harness.Until(s.t, 30*time.Second, "the messages "+when, func() error {
		body := strconv.Itoa(len(s.sent))
		s.call(s.mainPort, "PUT", "rooms/"+s.room+"/send/m.room.message/"+body, `{"msgtype": "m.text", "body": "`+body+`"}`)
		s.sent = append(s.sent, body)
		s.sync()
		if !slices.Equal(s.delivered, s.sent) {
			return fmt.Errorf("of %d, the worker has delivered %v", len(s.sent), s.delivered)
		}
		return nil
	})
	s.t.Logf("%s: all %d messages delivered in %v", when, len(s.sent), time.Since(began))
}

// sync reads from the worker until it has every message, or a long poll brings none.
func (s *synapse) sync() {
	const filter = `{"presence": {"types": []}, "room": {"timeline": {"types": ["m.room.message"], "limit": 100}}}`
	for more := true; more && len(s.delivered) < len(s.sent); {
		query := neturl.Values{"timeout": {"1000"}, "filter": {filter}}
		if s.since != "" {
			query.Set("since", s.since)
		}
		r := s.call(s.workerPort, "GET", "sync?"+query.Encode(), "")
		events := r.Rooms.Join[s.room].Timeline.Events
		for _, event := range events {
			s.delivered = append(s.delivered, event.Content.Body)
		}
		s.since, more = r.NextBatch, len(events) > 0
	}
}

// TestSynapseSurvivesItsNode runs an application that takes one address behind the manual's HAProxy, and never
// restarts it. Each node fails in turn, so each fault hits the leader and every connection.
func TestSynapseSurvivesItsNode(t *testing.T) {
	c := harness.Start(t, harness.Options{Args: []string{"--valkey-acl", manualUsers(t)}})
	front := startHAProxy(t, c, startDNS(t), func(*harness.Node) string { return "127.0.0.1" })
	s := startSynapse(t, front)
	s.chat("at the start")
	for _, fault := range []struct {
		name         string
		inject, heal func(*harness.Node)
	}{
		{"killed", (*harness.Node).Kill, (*harness.Node).Start},
		{"paused", (*harness.Node).Pause, (*harness.Node).Resume},
	} {
		for _, n := range c.Nodes {
			fault.inject(n)
			s.chat("with " + n.ID + " " + fault.name)
			fault.heal(n)
			c.WaitInSync(c.Zones()...)
			reach(t, front, n)
		}
	}
}
