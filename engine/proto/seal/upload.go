package seal

import "context"

type uploadKey struct{}

type upload struct{ topic, messageKey string }

// WithUpload records what the commands of an upload do not all carry, and what decides its cell.
func WithUpload(ctx context.Context, topic, messageKey string) context.Context {
	return context.WithValue(ctx, uploadKey{}, upload{topic, messageKey})
}

// UploadOf returns what WithUpload recorded.
func UploadOf(ctx context.Context) (topic, messageKey string) {
	u, _ := ctx.Value(uploadKey{}).(upload)
	return u.topic, u.messageKey
}
