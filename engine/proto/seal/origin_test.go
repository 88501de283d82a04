package seal_test

import (
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto/seal"
)

func FuzzOrigins(f *testing.F) {
	f.Add(seal.EncodeOrigins([]seal.Origin{{Deployment: "d", Key: "k", ID: "p-0"}, {}}))
	f.Add("\x00\x05k")
	f.Fuzz(func(t *testing.T, text string) {
		want, _ := seal.DecodeOrigins(text)
		want = append(want, seal.Origin{Deployment: "d", Key: text, ID: "p-1"})
		if got, err := seal.DecodeOrigins(seal.EncodeOrigins(want)); err != nil || !slices.Equal(got, want) {
			t.Fatalf("got %q, %v; want %q", got, err, want)
		}
	})
}
