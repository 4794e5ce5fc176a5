package hello;

import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowStub;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import java.util.concurrent.CompletableFuture;

/** Waits for a workflow and an update. This version of the SDK has no standalone activities. */
public class Waits {
  public static void main(String[] arguments) throws Exception {
    WorkflowServiceStubsOptions options =
        WorkflowServiceStubsOptions.newBuilder()
            .setTarget(System.getenv("EVERSPAN_ADDRESS"))
            .build();
    WorkflowClient client =
        WorkflowClient.newInstance(WorkflowServiceStubs.newServiceStubs(options));
    WorkflowStub door = client.newUntypedWorkflowStub("door");
    CompletableFuture<String> result = door.getResultAsync(String.class);
    System.out.println(door.update("enter", String.class) + " " + result.get());
    System.exit(0);
  }
}
