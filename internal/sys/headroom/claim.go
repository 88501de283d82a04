package headroom

import "time"

// A claim looks for room up to claimTries times. From half of them on, it signals Shortage.
const claimTries, claimEvery = 20, 100 * time.Millisecond

var shortage = make(chan struct{})

// Shortage signals that the receiver should give up large buffers, because a Claim finds no room.
func Shortage() <-chan struct{} { return shortage }

// Claim is MakeRoom for a committed write. If a large one does not fit, it waits briefly while other requests end or are refused.
func Claim(n int) { process.Load().claim(int64(n)) }

func (g *guard) claim(n int64) {
	if g == nil || !g.large(n) {
		return
	}
	g.claimed.Add(n)
	defer g.claimed.Add(-n)
	for try := 0; try < claimTries && !g.grant(1); try++ {
		if try >= claimTries/2 {
			select {
			case shortage <- struct{}{}:
			default:
			}
		}
		time.Sleep(claimEvery)
	}
}
