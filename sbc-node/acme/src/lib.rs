//! Certificates by ACME (RFC 8555): when to order, the steps of an order, and its challenges.
