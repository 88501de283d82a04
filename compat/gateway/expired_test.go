package gateway

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestFailedMessageIsParkedWhenItExpires(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 5, Park: settings.On})
	expired := func(topic string) int {
		return strings.Count(a.call("GET", "/v1/topics/"+topic+"/groups/g/parked", "").body, `"reason":"expired"`)
	}
	// The topic is named after what meets the expired messages first.
	for topic, first := range map[string]func(){
		"sweep":   func() {},
		"receive": func() { a.none("receive", "g") },
		"list": func() {
			if n := expired("list"); n != 3 {
				t.Errorf("%d dead letters before the sweep", n)
			}
		},
	} {
		a.send(topic, "x", "Vqs-Deployment-Id", "old")
		a.extend(200, topic, "g", a.one(topic, "g", "x").Receipt, 0)
		a.none(topic, "g", "Vqs-Deployment-Id", "new")
		a.status(200, a.byID(topic, "g", a.send(topic, "x"))) // stays leased
		a.extend(200, topic, "g", parse(t, a.byID(topic, "g", a.send(topic, "x")))[0].Receipt, 0)
		a.send(topic, "never delivered")
		expireAt(r, topic, time.Now().Add(-6*24*time.Hour))
		first()
		a.sweep(topic)
		if n := expired(topic); n != 3 || r.Do("XLEN", topic) != "3" {
			t.Fatalf("%s: %d dead letters, %s entries", topic, n, r.Do("XLEN", topic))
		}
		a.none(topic, "g")
		a.none(topic, "other")
		a.status(200, a.call("POST", "/v1/topics/"+topic+"/groups/g/parked/redrive", `{"all":true}`, "Content-Type", "application/json"))
		a.one(topic, "g", "x", "Vqs-Visibility-Timeout-Seconds", "0")
		a.ack(204, topic, "g", a.one(topic, "g", "x").Receipt)
		for _, entries := range []string{"2", "0"} {
			kept := "{" + topic + "}:tercet:kept"
			r.Do("ZUNIONSTORE", kept, "1", kept, "WEIGHTS", "0") // an hour has passed
			a.sweep(topic)
			if r.Do("XLEN", topic) != entries {
				t.Fatalf("%s: %s entries, want %s", topic, r.Do("XLEN", topic), entries)
			}
			expire(r, topic)
		}
		if keys := r.Do("KEYS", "{"+topic+"}:tercet:[gk]*"); keys != "" {
			t.Errorf("left over: %s", keys)
		}
	}

	a.send("t", "x", "Vqs-Retention-Seconds", "600")
	a.status(200, a.call("PATCH", "/api/v3/topic/t/consumer/g/lease/"+a.one("t", "g", "x").Receipt,
		`{"visibilityTimeoutSeconds":700,"release":true}`))
	if expired("t") != 1 {
		t.Error("a retry beyond the expiry is not parked at once")
	}
}

//tier:processes
func TestResultAfterTheRetention(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 5, Park: settings.On})
	deliver := func(body string) string {
		a.send("t", body)
		return a.one("t", "g", body).Receipt
	}
	beforeSweep, afterSweep, failed := deliver("a"), deliver("b"), deliver("failed")
	expireAt(r, "t", time.Now().Add(-time.Second))
	a.ack(204, "t", "g", beforeSweep)
	a.sweep("t")
	a.ack(204, "t", "g", afterSweep)
	a.extend(200, "t", "g", failed, 0)
	a.ack(404, "t", "g", failed)
	a.status(200, a.call("POST", "/v1/topics/t/groups/g/parked/redrive", `{"all":true}`, "Content-Type", "application/json"))
	a.ack(204, "t", "g", a.one("t", "g", "failed").Receipt)
	a.none("t", "g")
	if keys := r.Do("KEYS", "{t}:tercet:group:*"); keys != "" {
		t.Errorf("left over: %s", keys)
	}
}

// Releases up to 0.11.0 stored no reason for such a dead letter.
func TestExpiredDeadLetterWithoutAReason(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	a.send("t", "x")
	a.one("t", "g", "x")
	expireAt(r, "t", time.Now().Add(-time.Second))
	a.sweep("t")
	const forget = `local n = 0
		for _, key in ipairs(redis.call('KEYS', '{t}:tercet:group:*')) do
			for _, field in ipairs(redis.call('TYPE', key).ok == 'hash' and redis.call('HKEYS', key) or {}) do
				if field:find('^expired:') then n = n + redis.call('HDEL', key, field) end
			end
		end
		return n`
	if n := r.Do("EVAL", forget, "0"); n != "1" {
		t.Fatalf("%s reasons were stored", n)
	}
	if body := a.call("GET", "/v1/topics/t/groups/g/parked", "").body; !strings.Contains(body, `"reason":"expired"`) {
		t.Error(body)
	}
}
