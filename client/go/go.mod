module kvnode

go 1.19

// The last gRPC for this Go, and what it requires. They are minimums: a program that imports this module can choose newer ones.
require (
	golang.org/x/text v0.16.0 // byte order marks in token files
	google.golang.org/genproto/googleapis/rpc v0.0.0-20240318140521-94a12d6c2237
	google.golang.org/grpc v1.64.1
	google.golang.org/protobuf v1.33.0
)

require (
	golang.org/x/net v0.26.0 // indirect
	golang.org/x/sys v0.21.0 // indirect
)
