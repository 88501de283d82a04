package upgrade

import (
	"strings"

	"tercet.dev/tercet/internal/testing/resptest"
)

// debounce publishes a message with a debounce key, and a delay in seconds.
func (d *dataset) debounce(s *session, key, body, delay string, header ...string) string {
	return s.publish(d.expand("$debounced"), body, append(header, "Tercet-Debounce-Key", key, "Vqs-Delay-Seconds", delay)...)
}

// populateLevel8 adds waiting debounce keys, a replaced message, and the setting of keyspace notifications.
func (d *dataset) populateLevel8(s *session) {
	replaced := d.debounce(s, "quiet", "replaced", "3000")
	d.debounce(s, "quiet", "kept", "3000")
	d.debounce(s, "busy", "replaced after the upgrade", "3600", "Tercet-Debounce-Max-Wait-Seconds", "5000")
	s.command("CONFIG SET notify-keyspace-events K$")
	d.reads = append(d.reads, "GET /v1/topics/$debounced", "GET /v1/topics/$debounced/messages?state=delayed",
		"GET /v1/topics/$debounced/messages/"+replaced, "CONFIG GET notify-keyspace-events")
}

func (d *dataset) useLevel8(s *session) {
	d.debounce(s, "busy", "due at the stored maximum", "80000")

	subscriber := resptest.Dial(s.t, s.node.Valkey)
	if _, err := subscriber.Do("SUBSCRIBE", d.expand("__keyspace@0__:$notified")); err != nil {
		s.t.Fatal(err)
	}
	s.command(d.expand("SET $notified value"))
	if event, err := resptest.ReadRaw(subscriber.In); !strings.HasSuffix(event, "\r\nset\r\n") {
		s.t.Errorf("the notification is %q, %v", event, err)
	}
}

func (d *dataset) useLevel8Later(s *session) {
	s.drain(d.expand("$debounced"), "g", nil, "kept", "due at the stored maximum")
}
