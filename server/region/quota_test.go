package region

import (
	"testing"

	"tercet.dev/tercet/server/wire/forward"
)

func TestScanKeepsRecentReservations(t *testing.T) {
	messages := func(n int64) forward.Amount { return forward.Amount{Messages: n, Bytes: 100 * n} }
	var u usage
	scan := func(what string, found, want int64) {
		t.Helper()
		before, _ := u.read()
		u.correct(before, messages(found))
		if held, _ := u.read(); held != messages(want) {
			t.Fatalf("%s: the count is %+v, want %d messages", what, held, want)
		}
	}
	scan("a new leader", 5, 5)
	u.reserve(messages(2), 700)
	scan("two publishes are running", 5, 7)
	if _, ok := u.reserve(messages(1), 700); ok {
		t.Fatal("a reservation above the quota was granted")
	}
	scan("three messages have expired", 2, 4)
	u.age()
	scan("one publish is still running", 3, 4)
	if !u.age() {
		t.Fatal("the reservations have not ended")
	}
	scan("it has failed", 3, 3)
}
