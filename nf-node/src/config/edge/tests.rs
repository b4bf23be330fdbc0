//! Tests of the files of an edge and its customers, and of their plan.
