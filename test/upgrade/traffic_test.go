package upgrade

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// traffic is a client that sends random requests for a few topics and keys, so that they meet each other's state.
// Every release gets the same kinds of request, and accepts, refuses or ignores them by its own rules.
type traffic struct {
	t      *testing.T
	random *rand.Rand
	http   *harness.Client
	resp   *resptest.Conn
	// after, if set, runs after each request.
	after func()

	topic, group string
	// seen has the latest values that the node returned, by variable and topic.
	seen map[[2]string][]string
}

func newTraffic(t *testing.T, n *harness.Node, seed uint64) *traffic {
	c := &traffic{t: t, random: rand.New(rand.NewPCG(seed, 0)), seen: map[[2]string][]string{}}
	c.http, c.resp = n.NewClient(), resptest.Dial(t, n.Valkey)
	t.Cleanup(c.http.Close)
	return c
}

// run sends n random requests. It stays with a topic and group for a while.
func (c *traffic) run(n int) {
	for i := 0; i < n && !c.t.Failed(); i++ {
		if i%25 == 0 {
			c.topic, c.group = c.pick(trafficTopics), c.pick(trafficGroups)
		}
		kind := requestMix[c.random.IntN(len(requestMix))]
		c.send(c.expand(c.pick(kind)))
	}
}

func (c *traffic) pick(from []string) string { return from[c.random.IntN(len(from))] }

var (
	alternatives = regexp.MustCompile(`\([^()|]*\|[^()]*\)`)
	variable     = regexp.MustCompile(`\$[a-z]+`)
)

// expand chooses among a template's alternatives, as in "(a|b)", and replaces its variables.
func (c *traffic) expand(template string) string {
	for alternatives.MatchString(template) {
		template = alternatives.ReplaceAllStringFunc(template, func(list string) string {
			return c.pick(strings.Split(list[1:len(list)-1], "|"))
		})
	}
	return variable.ReplaceAllStringFunc(template, func(name string) string {
		switch name {
		case "$topic":
			return c.topic
		case "$group":
			return c.group
		case "$n":
			return fmt.Sprint(c.random.IntN(1000))
		case "$large": // does not fit a key's header row
			return strings.Repeat("large", 4<<10)
		}
		if values := c.seen[[2]string{name, c.topic}]; len(values) > 0 {
			return c.pick(values)
		}
		return "0-1"
	})
}

func (c *traffic) remember(name, value string) {
	key := [2]string{name, c.topic}
	values := append(c.seen[key], value)
	c.seen[key] = values[max(len(values)-4, 0):]
}

// send sends an HTTP request, or Valkey commands separated by semicolons. A refusal is no error. It may run in any
// goroutine.
func (c *traffic) send(request string) {
	var err error
	if strings.Contains(request, " /") {
		err = c.sendHTTP(request)
	} else {
		err = c.sendValkey(request)
	}
	if err != nil {
		c.t.Errorf("%.100s: %v", request, err)
	}
	if c.after != nil {
		c.after()
	}
}

// sendHTTP sends a request of the form "METHOD /path Header=value… body".
func (c *traffic) sendHTTP(request string) error {
	words := strings.Fields(request)
	header := map[string]string{"Content-Type": "application/json", "Accept": "application/x-ndjson"}
	var body string
	for _, word := range words[2:] {
		if name, value, ok := strings.Cut(word, "="); ok {
			header[name] = value
		} else {
			body += word
		}
	}
	a := c.http.Do(c.t.Context(), words[0], words[1], header, strings.NewReader(body))
	for line := range strings.Lines(string(a.Body)) {
		var reply struct{ MessageID, ReceiptHandle string }
		if json.Unmarshal([]byte(line), &reply) != nil {
			continue
		}
		if reply.MessageID != "" {
			c.remember("$message", reply.MessageID)
		}
		if reply.ReceiptHandle != "" {
			c.remember("$lease", c.group+"/lease/"+reply.ReceiptHandle)
		}
	}
	return a.Err
}

func (c *traffic) sendValkey(request string) error {
	var batch []byte
	for command := range strings.SplitSeq(request, ";") {
		batch = append(batch, resptest.Encode(strings.Fields(command)...)...)
	}
	if err := c.resp.Send(batch); err != nil {
		return err
	}
	for range strings.Count(request, ";") + 1 {
		reply, err := resptest.ReadRaw(c.resp.In)
		if err != nil {
			return err
		}
		for _, id := range streamID.FindAllString(reply, -1) {
			c.remember("$entry", id)
		}
	}
	return nil
}

var streamID = regexp.MustCompile(`\b\d+-\d+\b`)

// advance moves the virtual clock.
func (c *traffic) advance(by time.Duration) {
	c.send(fmt.Sprintf(`POST /v1/clock/advance {"seconds":%.0f,"waitSeconds":0}`, by.Seconds()))
}

// trafficReads returns requests that show what traffic has written, and change nothing.
func trafficReads(s *session) (reads []string) {
	for _, topic := range decode[struct{ Topics []struct{ Name string } }](s.t, s.call("GET /v1/topics", "")).Topics {
		path := "GET /v1/topics/" + topic.Name
		reads = append(reads, path, path+"/groups", path+"/messages", path+"/messages?state=delayed")
		for _, g := range decode[struct{ Groups []struct{ Name string } }](s.t, s.call(path+"/groups", "")).Groups {
			reads = append(reads, path+"/groups/"+g.Name+"/parked")
		}
	}
	reading := map[any]string{"stream": "XRANGE %s - +", "string": "GET %s", "list": "LRANGE %s 0 -1",
		"hash": "HGETALL %s", "set": "SMEMBERS %s", "zset": "ZRANGE %s 0 -1 WITHSCORES"}
	for _, key := range s.command("KEYS *").([]any) {
		reads = append(reads, fmt.Sprintf(reading[s.command(fmt.Sprint("TYPE ", key))], key))
	}
	return append(reads, "DBSIZE", "GET /v1/topics")
}
